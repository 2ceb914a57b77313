//! Reads requests. Their headers are validated as strictly as with HTTP/1.

use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use troop_http::request_head::{HEADERS_TOO_LARGE, HeadLimits, is_method, origin_form};
use troop_http::{
    Body, BodyError, BodySource, Headers, HttpError, Method, Request, Version, syntax,
};

use crate::deadline::Deadline;
use crate::http2::fields::{FieldSection, PseudoField};
use crate::server::http2::stream::OpenStream;

/// Converts well-formed headers (see [`FieldSection::is_request`]). Does not change the body of
/// `parsed`.
pub fn read_head(
    section: &FieldSection,
    limits: &HeadLimits,
    parsed: &mut Request,
) -> Result<(), HttpError> {
    let method = section.pseudo(PseudoField::Method).unwrap_or_default();
    parsed.version = Version::Http2;
    parsed.method = Method::parse(std::str::from_utf8(method).unwrap_or_default());
    parsed.headers.clear();
    parsed.target.clear();
    if !is_method(method) {
        return Err(HttpError::bad_request("malformed method"));
    }
    if matches!(parsed.method, Method::Connect | Method::Trace) {
        return Err(HttpError::new(405, "method not allowed"));
    }
    if matches!(section.pseudo(PseudoField::Scheme), Some([])) {
        return Err(HttpError::bad_request("empty scheme"));
    }
    let target = section.target();
    // as with nginx, a single field may use the whole size limit for headers
    if target.len() > limits.size {
        return Err(HttpError::new(414, "request line too long"));
    }
    match target {
        b"*" if parsed.method == Method::Options => parsed.target.push('*'),
        [b'/', ..] => origin_form(target, &mut parsed.target)?,
        _ => return Err(HttpError::bad_request("malformed request target")),
    }
    if section.headers.len() > limits.fields {
        return Err(HttpError::new(HEADERS_TOO_LARGE, "head too large"));
    }
    let host = host(section.pseudo(PseudoField::Authority), &section.headers)?;
    parsed.headers.append_checked(b"host", host);
    let mut size = target.len() + host.len();
    let mut cookies: Vec<u8> = Vec::new();
    for (name, value) in section.headers.iter() {
        let value = syntax::trim(value);
        size += name.len() + value.len();
        match name {
            b"host" => {}
            // a client may split cookies into several fields, but upstreams expect one
            b"cookie" => {
                if !cookies.is_empty() {
                    cookies.extend_from_slice(b"; ");
                }
                cookies.extend_from_slice(value);
            }
            b"authorization" if parsed.headers.contains("authorization") => {
                return Err(HttpError::bad_request("two Authorizations"));
            }
            name => parsed.headers.append_checked(name, value),
        }
    }
    if size > limits.size {
        return Err(HttpError::new(HEADERS_TOO_LARGE, "head too large"));
    }
    if !cookies.is_empty() {
        parsed.headers.append_checked(b"cookie", &cookies);
    }
    Ok(())
}

/// `:authority`, or Host if it is missing. If there are both, they must be equal.
fn host<'a>(authority: Option<&'a [u8]>, fields: &'a Headers) -> Result<&'a [u8], HttpError> {
    let mut hosts = fields.get_all("host");
    let host = hosts.next();
    let chosen = match (authority, host) {
        (Some(authority), Some(host)) if !authority.eq_ignore_ascii_case(host) => {
            return Err(HttpError::bad_request("two Hosts"));
        }
        (Some(authority), _) => authority,
        (None, Some(host)) => host,
        (None, None) => return Err(HttpError::bad_request("no Host")),
    };
    if hosts.next().is_some() {
        return Err(HttpError::bad_request("two Hosts"));
    }
    if syntax::is_host(chosen) {
        Ok(chosen)
    } else {
        Err(HttpError::bad_request("malformed Host"))
    }
}

/// The body of a stream, with its Content-Length and the request's headers.
pub(super) fn body(stream: Rc<OpenStream>, length: Option<u64>, headers: &Headers) -> Body {
    let mut expectations = headers.get_all("expect");
    Body::Stream(Box::new(StreamBody {
        stream,
        left: length,
        state: BodyState::Open,
        deadline: None,
        waiting: false,
        may_idle: false,
        expects_continue: expectations.any(|value| syntax::same(value, b"100-continue")),
    }))
}

/// The body of a request. Taking a chunk opens the client's flow-control window again.
struct StreamBody {
    stream: Rc<OpenStream>,
    /// Remaining Content-Length.
    left: Option<u64>,
    state: BodyState,
    deadline: Option<Deadline>,
    /// Whether the deadline belongs to the current wait.
    waiting: bool,
    may_idle: bool,
    /// Whether the client waits to be asked for the body.
    expects_continue: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BodyState {
    Open,
    Done,
    /// The body failed and must not be taken for complete.
    Broken,
}

impl StreamBody {
    /// Whether the client exceeded the timeout.
    fn timed_out(&mut self, cx: &mut Context<'_>) -> bool {
        let limit = self.timeout();
        let deadline = match &mut self.deadline {
            Some(deadline) => {
                if !self.waiting {
                    deadline.set(limit);
                }
                deadline
            }
            none => none.insert(Deadline::new(limit)),
        };
        self.waiting = true;
        deadline.poll_expired(cx)
    }
}

impl Drop for StreamBody {
    /// The response may take long, and the window is shared with other streams.
    fn drop(&mut self) {
        self.stream.session().free_taken(self.stream.id);
    }
}

impl BodySource for StreamBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        if self.state == BodyState::Broken {
            return Poll::Ready(Some(Err(BodyError::Incomplete)));
        }
        let id = self.stream.id;
        if std::mem::take(&mut self.expects_continue) {
            self.stream.session().send_continue(id);
        }

        let polled = self.stream.session().poll_data(id, cx);
        let next = match polled {
            Poll::Ready(next) => next,
            Poll::Pending if !self.may_idle && self.timed_out(cx) => Some(Err(BodyError::Timeout)),
            Poll::Pending => return Poll::Pending,
        };
        self.waiting = false;
        match &next {
            Some(Ok(chunk)) => {
                let length = chunk.len() as u64;
                self.left = self.left.map(|left| left.saturating_sub(length));
                self.stream.received.update(|received| received + length);
                if self.stream.session().is_read(id) {
                    self.state = BodyState::Done;
                }
            }
            Some(Err(_)) => self.state = BodyState::Broken,
            None => self.state = BodyState::Done,
        }
        Poll::Ready(next)
    }

    fn length(&self) -> Option<u64> {
        match self.state {
            BodyState::Done => Some(0),
            BodyState::Open => self.left,
            BodyState::Broken => None,
        }
    }

    fn timeout(&self) -> Duration {
        self.stream.limits().body_timeout
    }

    fn allow_idle(&mut self) {
        self.may_idle = true;
    }

    fn trailers(&mut self) -> Option<Headers> {
        self.stream.session().take_trailers(self.stream.id)
    }
}
