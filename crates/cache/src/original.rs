//! Keeps a response as it was before the filters of other plugins.
//!
//! These filters also run for a hit. If the cache stored their result, their changes would be made
//! twice. Whether a response can be cached is still decided by what the client gets, so a plugin
//! can remove a cookie or add `Cache-Control`.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use troop_http::{Body, BodyError, BodySource, Headers};
use troop_plugin::exchange::ResponseSource;
use troop_plugin::exchange::hooks::BeforeFilters;
use troop_plugin::{Exchange, Instance, Phases, RequestState};
use uuid::Uuid;

use crate::{Cache, ReceivedBody};

/// The copy of a body so far. `None` before it is wanted, and once it has become too large.
type SharedCopy = RefCell<Option<ReceivedBody>>;

/// A response before the first header filter.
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
}

impl OriginalResponse {
    /// Keeps the response of this request for the cache with this plugin ID, if that is needed.
    pub fn request(x: &mut Exchange, plugin: Uuid) {
        BeforeFilters::add(x, move |x| {
            if x.source == ResponseSource::Upstream && is_filtered_again(&x.plugins, plugin) {
                let original = Self::of(x);
                RequestState::new(plugin).set(x, original);
            }
        });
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
        let (copy, length, start) = match self.body {
            OriginalBody::Whole(bytes) => (Rc::default(), Some(bytes.len() as u64), bytes),
            OriginalBody::Streamed { copy, length } => (copy, length, Bytes::new()),
        };
        copy.replace(Some(ReceivedBody::new(Arc::clone(cache), length)));
        append(&copy, &start);

        let source = CopySource::Original(content_length(&self.headers));
        (self.headers, BodyCopy { copy, source })
    }
}

/// Whether filters run before the cache, and all of them treat a hit like an upstream's response.
/// That isn't known of custom code, and converters of protocols rely on their result being cached.
fn is_filtered_again(plugins: &[Instance], cache: Uuid) -> bool {
    let filters = Phases::HEADER_FILTER.or(Phases::BODY_FILTER);
    let earlier = plugins.iter().take_while(|plugin| plugin.id != cache);
    let mut earlier = earlier
        .filter(|plugin| plugin.phases.has(filters))
        .peekable();

    earlier.peek().is_some()
        && earlier.all(|plugin| {
            let (version, properties) = (plugin.descriptor.version, &plugin.descriptor.properties);
            version.is_none() && properties.is_copyable() && !properties.serves_mcp()
        })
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

    /// The `Content-Length` that belongs to this body. `sent` are the headers that the client got.
    pub fn announced_length(&self, sent: &Headers) -> Option<Vec<u8>> {
        match &self.source {
            CopySource::Original(length) => length.clone(),
            CopySource::Filtered => content_length(sent),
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
