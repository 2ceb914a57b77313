//! Runs the header and body filters of plugins, and counts the memory of what they produce.

use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;
use troop_base::clock;
use troop_http::buffers::{BODY_MEMORY, MemoryScope, Reservation};
use troop_http::{Body, BodyError, BodySource, Headers};
use troop_plugin::exchange::ResponseSource;
use troop_plugin::exchange::hooks::{FilterObservers, HoldsBackBody};
use troop_plugin::reply::WithheldBody;
use troop_plugin::{Exchange, Phases};

use crate::engine::buffering::may_delay_response;
use crate::engine::response_headers::is_live_stream;
use crate::engine::{ProxyEngine, for_each_plugin, memory};

/// A connection buffers chunks of up to this size for any response. Once the headers are sent, they
/// don't count as bodies, so that a lack of memory doesn't abort streams that hold nothing back.
const ORDINARY_CHUNK: usize = 256 * 1024;
/// Larger output of [`filter_ahead`] is sent in pieces of this size.
const PIECE: usize = 64 * 1024;
/// How much of a body of unknown length the filters are expected to hold back, in bytes.
const USUAL_MAX_HELD: usize = 8 << 20;

/// The length of a body before the header filters, in [`Exchange::find_shared`]. It is only kept
/// if the filters may hold back the body.
#[derive(Default)]
struct OriginalLength(u64);

/// What [`filter_ahead`] has already done, in [`Exchange::find_shared`].
#[derive(Default)]
struct FilteredAhead {
    /// This many of the next bytes have passed the filters.
    bytes: usize,
    /// Whether the filters have seen the last chunk.
    is_complete: bool,
    /// The plugin whose filter has failed.
    failed: Option<&'static str>,
}

impl ProxyEngine {
    pub(super) fn filter_headers(&self, x: &mut Exchange) {
        self.subscribe_to_stop(x);

        let observers = FilterObservers::of(x);
        for observer in &observers {
            observer.before_filters(x);
        }

        let length = x.response.body.length();
        if has_phase(x, Phases::HEADER_FILTER) {
            let share = memory::share(x);
            let scope = MemoryScope::new(&share);
            for_each_plugin(x, Phases::HEADER_FILTER, |instance, x| {
                scope.enter(|| instance.header_filter(x));
                memory::count_body(&scope, &mut x.response.body);
                fail_if_refused(x, &scope, instance.descriptor.name);
                for observer in &observers {
                    observer.after_header_filter(x, instance);
                }
            });
        }

        let rewritten = x
            .plugins
            .iter()
            .any(|i| i.descriptor.changes_body && i.phases.has(Phases::BODY_FILTER));
        if rewritten {
            x.response.body_will_change();
            x.shared::<HoldsBackBody>();
        }
        if let Some(length) = length
            && matches!(x.response.body, Body::Stream(_))
            && x.find_shared::<HoldsBackBody>().is_some()
        {
            *x.shared() = OriginalLength(length);
        }
    }
}

fn has_phase(x: &Exchange, phase: Phases) -> bool {
    x.plugins.iter().any(|instance| instance.phases.has(phase))
}

#[inline]
fn fail_if_refused(x: &mut Exchange, scope: &MemoryScope<'_>, plugin: &'static str) {
    if scope.was_refused() {
        x.failed_body_filter.get_or_insert(plugin);
        if !memory::was_rejected(x) {
            memory::reject(x, Some(plugin));
        }
    }
}

/// Passes a chunk through the body filters, unless they have already seen it.
pub(super) fn filter_chunk(x: &mut Exchange, chunk: &mut Bytes, last: bool) {
    if !has_phase(x, Phases::BODY_FILTER) {
        return;
    }
    if x.find_shared::<FilteredAhead>().is_none() {
        return run_filters(x, chunk, last, ORDINARY_CHUNK, 0);
    }

    let ahead = x.shared::<FilteredAhead>();
    let done = ahead.bytes.min(chunk.len());
    ahead.bytes -= done;
    if let Some(plugin) = ahead.failed {
        x.failed_body_filter = Some(plugin);
    } else if !ahead.is_complete && (last || done < chunk.len()) {
        // A temporary file may have joined the filtered bytes with later ones.
        let filtered = chunk.split_to(done);
        run_filters(x, chunk, last, ORDINARY_CHUNK, 0);
        if !filtered.is_empty() {
            *chunk = [filtered, std::mem::take(chunk)].concat().into();
        }
    }
}

/// Output of more than `uncounted` bytes needs memory until it is sent. The caller has reserved
/// `prepaid` bytes for what the filters hold back.
fn run_filters(x: &mut Exchange, chunk: &mut Bytes, last: bool, uncounted: usize, prepaid: usize) {
    let share = memory::share(x);
    let scope = MemoryScope::prepaid(&share, prepaid);
    let observers = FilterObservers::of(x);
    for_each_plugin(x, Phases::BODY_FILTER, |instance, x| {
        // After a failure, a cache would store what is left of the body.
        if x.failed_body_filter.is_some() {
            return;
        }

        let input = chunk.as_ptr_range();
        scope.enter(|| {
            instance.body_filter(x, chunk, last);
            let is_new = chunk.as_ptr_range() != input;
            if is_new && chunk.len() > uncounted && memory::is_uncounted(chunk) {
                *chunk = Reservation::charge(std::mem::take(chunk));
            }
        });
        fail_if_refused(x, &scope, instance.descriptor.name);
        for observer in &observers {
            observer.after_body_filter(instance, chunk);
        }
    });
}

/// Counts a large chunk that no filter has produced, such as a converted message of a stream.
#[inline]
pub(super) fn count_chunk(x: &mut Exchange, chunk: &mut Bytes) {
    if chunk.len() <= ORDINARY_CHUNK || !memory::is_uncounted(chunk) {
        return;
    }

    let share = memory::share(x);
    let scope = MemoryScope::new(&share);
    *chunk = scope.enter(|| Reservation::charge(std::mem::take(chunk)));
    if scope.was_refused() {
        // Servers abort a response if this is set. It isn't known which plugin is the source.
        x.failed_body_filter.get_or_insert("Troop");
        memory::reject(x, None);
    }
}

/// Whether the headers should wait for [`filter_ahead`].
pub(super) fn holds_back_body(x: &Exchange) -> bool {
    matches!(x.response.body, Body::Stream(_))
        && x.find_shared::<HoldsBackBody>().is_some()
        && x.failed_body_filter.is_none()
        && (may_delay_response(x) || is_document(x))
}

/// Whether the response is known to end, so that its headers can wait even without buffering.
fn is_document(x: &Exchange) -> bool {
    x.find_shared::<OriginalLength>().is_some()
        && x.grpc_status.is_none()
        && !is_live_stream(&x.response.headers)
}

/// Whether [`filter_ahead`] has left a body in memory that a slow client would keep there.
pub(super) fn has_large_output(x: &Exchange) -> bool {
    let ahead = x.find_shared::<FilteredAhead>();
    ahead.is_some_and(|ahead| ahead.bytes > PIECE)
}

/// Runs the body filters until they put out something, before the headers are sent. Filters can't
/// wait for memory, so this does it for them. If there is none, or a filter withholds the body,
/// the response can still be replaced with an error.
///
/// Other failures are kept for after the headers, and abort the response as they do in Kong.
pub(super) async fn filter_ahead(x: &mut Exchange) {
    let mut body = StartedBody {
        first: Bytes::new(),
        is_split: false,
        end: None,
        rest: std::mem::take(&mut x.response.body),
    };
    let length = x.find_shared::<OriginalLength>();
    let max_held = length.map_or(USUAL_MAX_HELD, |length| length.0 as usize);
    let mut memory = Reservation::for_service(&BODY_MEMORY, memory::share(x));
    let mut received = 0;

    while body.first.is_empty() && body.end.is_none() && x.failed_body_filter.is_none() {
        match poll_fn(|cx| body.rest.poll_chunk(cx)).await {
            Some(Ok(chunk)) => body.first = chunk,
            None => body.end = Some(Ok(())),
            Some(Err(error)) => {
                body.end = Some(Err(error));
                break;
            }
        }

        if body.end.is_some() && x.source == ResponseSource::Upstream {
            x.timing.upstream_finished = Some(clock::now());
        }

        // The last chunk turns what was held back into output, which needs memory of its own.
        received += body.first.len();
        let is_prepaid = body.end.is_none() && memory.wait_for_room(received, max_held).await;
        let prepaid = if is_prepaid { received } else { 0 };
        if !is_prepaid {
            memory.shrink_to(0);
        }
        run_filters(x, &mut body.first, body.end.is_some(), 0, prepaid);
    }

    if x.failed_body_filter.is_some() {
        if memory::was_rejected(x) || x.find_shared::<WithheldBody>().is_some() {
            return;
        }
        body.end = Some(Ok(()));
    }
    let ahead = FilteredAhead {
        bytes: body.first.len(),
        is_complete: body.end.is_some(),
        failed: x.failed_body_filter.take(),
    };
    *x.shared() = ahead;
    body.is_split = body.first.len() > PIECE;
    x.response.body = Body::Stream(Box::new(body));
}

/// A body whose first chunk has been read and filtered.
struct StartedBody {
    first: Bytes,
    /// Whether `first` is passed on in copied pieces. A connection then holds no reference to it,
    /// so its memory is free once a temporary file has taken the rest for a slow client.
    is_split: bool,
    /// How `rest` has ended, if it already has.
    end: Option<Result<(), BodyError>>,
    rest: Body,
}

impl StartedBody {
    fn next_piece(&mut self) -> Bytes {
        let first = std::mem::take(&mut self.first);
        if !self.is_split {
            return first;
        }

        let length = first.len().min(PIECE);
        self.first = first.slice(length..);
        Bytes::copy_from_slice(&first[..length])
    }
}

impl BodySource for StartedBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        if !self.first.is_empty() {
            return Poll::Ready(Some(Ok(self.next_piece())));
        }
        match &mut self.end {
            None => self.rest.poll_chunk(cx),
            Some(Ok(())) => Poll::Ready(None),
            Some(Err(error)) => {
                Poll::Ready(Some(Err(std::mem::replace(error, BodyError::Incomplete))))
            }
        }
    }

    fn length(&self) -> Option<u64> {
        None
    }

    fn trailers(&mut self) -> Option<Headers> {
        self.rest.trailers()
    }

    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        if self.end.is_none() {
            self.rest.read_ahead(cx);
        }
    }
}
