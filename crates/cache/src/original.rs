//! Keeps a response as it was before the filters of other plugins.
//!
//! These filters also run for a hit. If the cache stored their result, their changes would be made
//! twice. Whether a response can be cached is still decided by what the client gets, so a plugin
//! can remove a cookie or add `Cache-Control`.
//!
//! Some filters leave hits alone, and rely on their result being cached. The response is then kept
//! as the last of them leaves it, so that each later filter still makes its changes once.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use troop_http::{Body, BodyError, BodySource, Headers, Method};
use troop_plugin::exchange::ResponseSource;
use troop_plugin::exchange::hooks::{FilterObserver, FilterObservers, FiltersCacheHits};
use troop_plugin::{Exchange, Instance, Phases, RequestState};
use uuid::Uuid;

use crate::{Cache, ReceivedBody};

/// The copy of a body so far. `None` before it is wanted, and once it has become too large.
type SharedCopy = RefCell<Option<ReceivedBody>>;

/// A response before the filters that will also change its hits.
pub(super) struct OriginalResponse {
    pub headers: Headers,
    body: OriginalBody,
}

enum OriginalBody {
    Whole(Bytes),
    /// A [`CopiedBody`] fills the copy while the response is sent.
    Streamed {
        copy: Rc<SharedCopy>,
        length: Option<u64>,
    },
    /// An [`Observer`] fills the copy with the output of a body filter.
    Observed(Rc<SharedCopy>),
}

/// What the cache stores as the body of a response.
pub(super) struct BodyCopy {
    copy: Rc<SharedCopy>,
    source: CopySource,
}

enum CopySource {
    /// The upstream's body, with the value of its `Content-Length`.
    Original(Option<Vec<u8>>),
    /// The chunks that the cache's own body filter gets.
    Filtered,
    /// The output of an earlier body filter.
    Observed,
}

/// Keeps the response for one cache.
struct Observer {
    /// The ID of the cache's plugin.
    cache: Uuid,
    /// The plugins that filter the response before the cache does.
    earlier: RefCell<Vec<Instance>>,
    /// The plugin whose body filter's output is copied, and that copy.
    observed: RefCell<Option<(Uuid, Weak<SharedCopy>)>>,
}

impl Observer {
    /// Whether a plugin's filters treat a hit like an upstream's response. Custom code says so
    /// itself, and converters of protocols rely on their result being cached.
    fn filters_hits(&self, x: &Exchange, plugin: &Instance) -> bool {
        let of_custom_code = x.find_shared::<FiltersCacheHits>();
        let says_so = of_custom_code.is_some_and(|plugins| plugins.0.contains(&plugin.id));

        is_predictable(plugin) || (says_so && !self.hits_skip_custom_code(x))
    }

    /// Whether custom code has an `access` phase after the cache's. A hit skips that phase, so
    /// filters wouldn't find what it leaves for them, for example in `ngx.ctx`.
    fn hits_skip_custom_code(&self, x: &Exchange) -> bool {
        let plugins = x.plugins.iter();
        let mut later = plugins.skip_while(|plugin| plugin.id != self.cache).skip(1);
        later.any(|plugin| plugin.phases.has(Phases::ACCESS) && !is_predictable(plugin))
    }
}

/// Whether this is a bundled plugin that neither runs custom code nor converts a protocol.
fn is_predictable(plugin: &Instance) -> bool {
    let (version, properties) = (plugin.descriptor.version, &plugin.descriptor.properties);
    version.is_none() && properties.is_copyable() && !properties.serves_mcp()
}

impl FilterObserver for Observer {
    fn before_filters(&self, x: &mut Exchange) {
        let filters = Phases::HEADER_FILTER.or(Phases::BODY_FILTER);
        let plugins = x
            .plugins
            .iter()
            .take_while(|plugin| plugin.id != self.cache);
        let earlier = plugins.filter(|plugin| plugin.phases.has(filters));
        let earlier: Vec<_> = earlier.cloned().collect();

        // Without a header filter, there is no call at which to keep a plugin's result.
        let is_observable = |plugin: &Instance| {
            plugin.phases.has(Phases::HEADER_FILTER) || self.filters_hits(x, plugin)
        };
        if x.source == ResponseSource::Upstream
            && !earlier.is_empty()
            && earlier.iter().all(is_observable)
        {
            self.earlier.replace(earlier);
            let original = OriginalResponse::of(x);
            RequestState::new(self.cache).set(x, original);
        }
    }

    fn after_header_filter(&self, x: &mut Exchange, plugin: &Instance) {
        let earlier = self.earlier.borrow();
        let position = earlier.iter().position(|other| other.id == plugin.id);
        let Some(position) = position.filter(|_| !self.filters_hits(x, plugin)) else {
            return;
        };

        let state = RequestState::<OriginalResponse>::new(self.cache);
        state.take(x);
        let (included, later) = earlier.split_at(position + 1);
        if later.is_empty() {
            // The cache's own filters see this response.
            return;
        }

        let mut included = included.iter();
        let body_filter = included.rfind(|plugin| plugin.phases.has(Phases::BODY_FILTER));
        let kept = match body_filter {
            None => OriginalResponse::of(x),
            Some(body_filter) => {
                let copy = Rc::default();
                let observed = (body_filter.id, Rc::downgrade(&copy));
                self.observed.replace(Some(observed));
                OriginalResponse {
                    headers: x.response.headers.clone(),
                    body: OriginalBody::Observed(copy),
                }
            }
        };
        state.set(x, kept);
    }

    fn after_body_filter(&self, plugin: &Instance, chunk: &[u8]) {
        if let Some((observed, copy)) = &*self.observed.borrow()
            && *observed == plugin.id
            && let Some(copy) = copy.upgrade()
        {
            append(&copy, chunk);
        }
    }
}

impl OriginalResponse {
    /// Keeps the response of this request for the cache with this plugin ID, if that is needed.
    pub fn request(x: &mut Exchange, plugin: Uuid) {
        let observer = Observer {
            cache: plugin,
            earlier: RefCell::default(),
            observed: RefCell::default(),
        };
        FilterObservers::add(x, observer);
    }

    fn of(x: &mut Exchange) -> Self {
        let body = match &mut x.response.body {
            Body::Empty => OriginalBody::Whole(Bytes::new()),
            Body::Bytes(bytes) => OriginalBody::Whole(bytes.clone()),
            stream @ Body::Stream(_) => {
                let (copy, length) = (Rc::default(), stream.length());
                *stream = Body::Stream(Box::new(CopiedBody {
                    source: std::mem::take(stream),
                    copy: Rc::downgrade(&copy),
                }));
                OriginalBody::Streamed { copy, length }
            }
        };
        Self {
            headers: x.response.headers.clone(),
            body,
        }
    }

    /// The response that was kept. `None` also if a filter has discarded its body unread.
    pub fn take(x: &mut Exchange, plugin: Uuid) -> Option<Self> {
        let original = *RequestState::<Self>::new(plugin).take(x)?;
        match &original.body {
            OriginalBody::Streamed { copy, .. } if Rc::weak_count(copy) == 0 => None,
            _ => Some(original),
        }
    }

    /// Returns the headers, and starts to copy the body.
    pub fn into_parts(self, cache: &Arc<Cache>) -> (Headers, BodyCopy) {
        let mut source = CopySource::Original(content_length(&self.headers));
        let (copy, length, start) = match self.body {
            OriginalBody::Whole(bytes) => (Rc::default(), Some(bytes.len() as u64), bytes),
            OriginalBody::Streamed { copy, length } => (copy, length, Bytes::new()),
            OriginalBody::Observed(copy) => {
                source = CopySource::Observed;
                (copy, None, Bytes::new())
            }
        };
        copy.replace(Some(ReceivedBody::new(Arc::clone(cache), length)));
        append(&copy, &start);

        (self.headers, BodyCopy { copy, source })
    }
}

impl BodyCopy {
    /// A copy of the body as earlier filters leave it.
    pub fn filtered(cache: &Arc<Cache>, length: Option<u64>) -> Self {
        let body = ReceivedBody::new(Arc::clone(cache), length);
        Self {
            copy: Rc::new(RefCell::new(Some(body))),
            source: CopySource::Filtered,
        }
    }

    /// Takes a chunk of the cache's body filter. Returns false if the body can't be stored.
    pub fn pass(&self, chunk: &[u8]) -> bool {
        if let CopySource::Filtered = self.source {
            append(&self.copy, chunk);
        }
        self.copy.borrow().is_some()
    }

    /// The `Content-Length` that belongs to this body, if that is known.
    pub fn announced_length(&self, x: &Exchange) -> Option<Vec<u8>> {
        match &self.source {
            CopySource::Original(length) => length.clone(),
            CopySource::Observed if x.request.method != Method::Head => None,
            CopySource::Filtered | CopySource::Observed => content_length(&x.response.headers),
        }
    }

    pub fn into_bytes(self) -> Option<Bytes> {
        self.copy.take().map(|mut body| body.take())
    }
}

fn content_length(headers: &Headers) -> Option<Vec<u8>> {
    headers.get("content-length").map(<[u8]>::to_vec)
}

fn append(copy: &SharedCopy, chunk: &[u8]) {
    copy.borrow_mut().take_if(|body| !body.push(chunk));
}

/// A body whose chunks are copied for as long as the cache wants them.
struct CopiedBody {
    source: Body,
    copy: Weak<SharedCopy>,
}

impl BodySource for CopiedBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        let chunk = ready!(self.source.poll_chunk(cx));
        if let (Some(Ok(chunk)), Some(copy)) = (&chunk, self.copy.upgrade()) {
            append(&copy, chunk);
        }
        Poll::Ready(chunk)
    }

    fn length(&self) -> Option<u64> {
        self.source.length()
    }

    fn trailers(&mut self) -> Option<Headers> {
        self.source.trailers()
    }

    fn allow_idle(&mut self) {
        self.source.allow_idle();
    }

    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        self.source.read_ahead(cx);
    }
}
