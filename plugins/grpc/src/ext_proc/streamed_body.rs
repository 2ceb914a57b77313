//! A response's body that passes through a processor on its way to the client.

use std::task::{Context, Poll, ready};

use bytes::Bytes;
use troop_http::{Body, BodyError, BodySource, Headers};
use troop_plugin::exchange::RequestId;
use troop_plugin::exchange::hooks::{AbortedByPlugin, BodyAbort};
use troop_plugin::reply::FailureKind;
use troop_plugin::{Exchange, Plugin};

use super::answer::Answer;
use super::changes::responded;
use super::failure::ProcessorError;
use super::pieces::{PieceError, Pieces};
use super::protocol::RequestKind;
use super::stream::ProcessorStream;
use super::{ExtProc, messages};

pub struct StreamedBody {
    pieces: Pieces,
    /// This is `None` once the processor needs no more pieces.
    stream: Option<ProcessorStream>,
    stage: Stage,
    has_read_all: bool,
    processor: String,
    request_id: RequestId,
    abort: BodyAbort,
}

enum Stage {
    Reading,
    /// The processor has got this piece, and has yet to answer.
    Waiting(Bytes),
    /// The client gets this next.
    Ready(Bytes),
    Failed(BodyError),
}

impl StreamedBody {
    /// Passes the rest of the response through the processor of this stream.
    pub fn install(x: &mut Exchange, stream: ProcessorStream, is_event_stream: bool) {
        let source = std::mem::take(&mut x.response.body);
        let body = Self {
            pieces: Pieces::new(source, is_event_stream, stream.reservation()),
            processor: stream.processor.service.clone(),
            stream: Some(stream),
            stage: Stage::Reading,
            has_read_all: false,
            request_id: x.request_id,
            abort: x.shared::<BodyAbort>().clone(),
        };

        x.response.headers.remove("content-length");
        x.response.body = Body::Stream(Box::new(body));
    }

    /// Reads the next piece, and sends it to the processor.
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Stage> {
        let piece = match ready!(self.pieces.poll_next(cx)) {
            Ok(piece) => piece,
            Err(PieceError::Source(error)) => return Poll::Ready(Stage::Failed(error)),
            Err(PieceError::Limit(error)) => return Poll::Ready(self.fail(&error)),
        };
        self.has_read_all = piece.is_last;
        let Some(stream) = &mut self.stream else {
            return Poll::Ready(Stage::Ready(piece.bytes));
        };

        let body = messages::body(piece.bytes.clone(), piece.is_last);
        Poll::Ready(match stream.send(RequestKind::ResponseBody(body)) {
            Ok(()) => Stage::Waiting(piece.bytes),
            Err(error) => self.fail(&error),
        })
    }

    /// Leaves [`Stage::Waiting`] if the processor has answered.
    fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let (Stage::Waiting(sent), Some(stream)) = (&mut self.stage, &mut self.stream) else {
            return Poll::Ready(());
        };
        let answer = ready!(stream.poll_answer(cx));
        let sent = std::mem::take(sent);

        self.stage = match answer {
            Ok(Answer::Continue(changes)) => {
                if let Some(stream) = self.stream.take_if(|_| self.has_read_all) {
                    stream.close();
                }
                Stage::Ready(changes.body.unwrap_or(sent))
            }
            Ok(Answer::Done) => {
                self.stream = None;
                Stage::Ready(sent)
            }
            Ok(Answer::Respond(own)) => self.abort(responded(&self.processor, &own.details), None),
            Err(error) => self.fail(&error),
        };
        Poll::Ready(())
    }

    fn fail(&mut self, error: &ProcessorError) -> Stage {
        self.abort(error.reason(&self.processor), error.kind())
    }

    /// The client already has the headers, so only an abort tells it that something is missing.
    fn abort(&mut self, reason: String, failure: Option<FailureKind>) -> Stage {
        self.stream = None;
        let request_id = self.request_id.as_str();
        tracing::warn!(
            plugin = ExtProc::NAME,
            request_id,
            reason,
            "response aborted"
        );
        Stage::Failed(self.abort.abort(AbortedByPlugin {
            plugin: ExtProc::NAME,
            reason,
            failure,
        }))
    }
}

impl BodySource for StreamedBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        loop {
            match &mut self.stage {
                Stage::Reading if self.has_read_all => return Poll::Ready(None),
                Stage::Reading => self.stage = ready!(self.poll_piece(cx)),
                Stage::Waiting(_) => {
                    self.pieces.read_ahead(cx);
                    ready!(self.poll_answer(cx));
                }
                Stage::Ready(bytes) => {
                    let bytes = std::mem::take(bytes);
                    self.stage = Stage::Reading;
                    if !bytes.is_empty() {
                        return Poll::Ready(Some(Ok(bytes)));
                    }
                }
                Stage::Failed(error) => {
                    let error = std::mem::replace(error, BodyError::Incomplete);
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }

    /// An answer is also read while the client is busy, as its timeout is running.
    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        self.pieces.read_ahead(cx);
        let _ = self.poll_answer(cx);
    }

    fn length(&self) -> Option<u64> {
        None
    }

    fn trailers(&mut self) -> Option<Headers> {
        self.pieces.source.trailers()
    }
}

/// A buffered body, followed by the trailers that it had. A gRPC call has its status in them.
pub struct WithTrailers {
    pub body: Body,
    pub trailers: Option<Headers>,
}

impl BodySource for WithTrailers {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        self.body.poll_chunk(cx)
    }

    fn length(&self) -> Option<u64> {
        None
    }

    fn trailers(&mut self) -> Option<Headers> {
        self.trailers.take()
    }
}
