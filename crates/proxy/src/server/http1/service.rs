//! Lets another HTTP/1 implementation serve the requests of a connection, one at a time.
//!
//! This server still waits for each request, checks it, decodes its body and closes the connection.
//! So idle, slow and pipelining clients cost the same, whoever serves their requests.

use std::cell::RefCell;
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::rc::Rc;

use troop_http::request_head::RequestHead;
use troop_http::{Framing, HttpError, Version};
use troop_plugin::Exchange;

use super::Http1Server;
use super::io::Http1Io;
use crate::future::out_of_line;
use crate::handler::{ClientConnection, ExchangeEnd, RequestHandler};

/// Serves requests whose headers are complete and valid.
pub trait Http1Service {
    /// Parses the request line and the headers in `text`.
    fn parse(&self, text: &[u8], version: Version) -> ParseOutcome;
}

/// What an [`Http1Service`] makes of a request's headers.
pub enum ParseOutcome {
    /// The function serves the request. Its future must end once [`Http1Io::poll_disconnected`] is
    /// true.
    Accepted(Box<dyn FnOnce(CheckedRequest) -> Pin<Box<dyn Future<Output = ServiceOutcome>>>>),
    /// This server must serve the request.
    Declined,
    Rejected(HttpError),
}

/// A request for an [`Http1Service`].
pub struct CheckedRequest {
    pub head: RequestHead,
    /// An exchange that hasn't begun. It has the parsed request and its body.
    pub exchange: Box<Exchange>,
    /// The connection, whose output gets the response.
    pub io: Rc<RefCell<Http1Io>>,
    pub client: Rc<ClientConnection>,
    /// Whether the client and the limit of requests allow another request on the connection.
    pub may_keep_alive: bool,
}

/// What an [`Http1Service`] has done with a request.
pub struct ServiceOutcome {
    /// The exchange, if one has begun. Its log phase has yet to run.
    pub exchange: Option<(Box<Exchange>, ExchangeEnd)>,
    /// Whether the whole response has been written to the connection's output.
    pub is_complete: bool,
    pub keep_alive: bool,
}

impl<H: RequestHandler> Http1Server<'_, H> {
    /// Passes a request to `service`. Breaks with whether another request may follow, or continues
    /// with a request that was declined.
    pub(super) async fn delegate(
        &mut self,
        service: &dyn Http1Service,
        head: RequestHead,
        mut exchange: Box<Exchange>,
    ) -> ControlFlow<bool, Box<Exchange>> {
        let version = exchange.request.version;
        let parsed = service.parse(&self.io.borrow().input[..head.len], version);
        let serve = match parsed {
            ParseOutcome::Accepted(serve) => serve,
            ParseOutcome::Declined => {
                self.take_body(&head, &mut exchange.request);
                return ControlFlow::Continue(exchange);
            }
            ParseOutcome::Rejected(rejection) => {
                out_of_line(|| self.reject(rejection)).await;
                return ControlFlow::Break(false);
            }
        };

        self.take_body(&head, &mut exchange.request);
        let request = CheckedRequest {
            head,
            exchange,
            io: Rc::clone(&self.io),
            client: Rc::clone(&self.connection),
            may_keep_alive: self.may_keep_alive(),
        };

        let outcome = serve(request).await;
        let (is_complete, keep_alive) = (outcome.is_complete, outcome.keep_alive);
        let goes_on = match outcome.exchange {
            Some((exchange, end)) if is_complete => self.send_rest(exchange, end, keep_alive).await,
            Some((exchange, end)) => {
                self.abort(exchange, end);
                false
            }
            None => {
                let sent = poll_fn(|cx| self.io.borrow_mut().poll_send(cx));
                is_complete && sent.await.is_ok() && keep_alive
            }
        };

        let is_read = self.io.borrow().is_read();
        ControlFlow::Break(goes_on && (is_read || out_of_line(|| self.discard_body()).await))
    }

    /// Sends what is left of a complete response, and relays the tunnel that it has opened. Returns
    /// whether the connection stays open.
    async fn send_rest(
        &mut self,
        mut exchange: Box<Exchange>,
        end: ExchangeEnd,
        keep_alive: bool,
    ) -> bool {
        self.note_turned_away(&exchange);
        let sent = if let Some(tunnel) = exchange.response.tunnel.take() {
            out_of_line(|| self.relay(&exchange, tunnel)).await
        } else {
            // A middleware may have chosen to close the connection.
            if let Some(delivery) = &mut exchange.delivery {
                delivery.keep_alive = keep_alive;
            }
            self.send_body(&mut exchange, Framing::None).await
        };

        let is_sent = sent == ExchangeEnd::Complete;
        self.finish(exchange, if is_sent { end } else { sent });
        is_sent && keep_alive
    }

    /// Ends an exchange whose response is missing or incomplete.
    fn abort(&mut self, exchange: Box<Exchange>, end: ExchangeEnd) {
        let delivery = exchange.delivery;
        self.truncated = delivery.is_some_and(|it| it.length.is_none() && !it.chunked);
        if self.truncated {
            self.reset_when_dropped(true);
        }

        let end = match end {
            ExchangeEnd::Complete => ExchangeEnd::ClientGone,
            failure => failure,
        };
        self.finish(exchange, end);
    }
}
