//! gRPC calls, and a server that sends their messages back.

use bytes::Bytes;
use h2::client::SendRequest;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::{HeaderMap, HeaderValue, Request, Response};
use tokio::net::TcpStream;

use crate::equal_work::processor;
use crate::load::{LoadRun, Requests};
use crate::peers::BODY;

pub const METHOD: &str = "/loadtest.Echo/Echo";
/// With its five bytes of flags and length.
static MESSAGE: [u8; BODY] = {
    let mut message = [0; BODY];
    message[4] = BODY as u8 - 5;
    message
};

/// Makes a unary call. Returns 200 if it has succeeded, and the size of the response.
pub async fn call(
    requests: &Requests,
    sender: &mut SendRequest<Bytes>,
) -> Result<(u16, u64), h2::Error> {
    std::future::poll_fn(|cx| sender.poll_ready(cx)).await?;
    let (response, mut request) = sender.send_request(requests.http2[0].clone(), false)?;
    request.send_data(Bytes::from_static(&MESSAGE), true)?;
    let mut body = response.await?.into_body();
    let size = read(&mut body, usize::MAX).await?;
    let trailers = body.trailers().await?.unwrap_or_default();
    let is_ok = trailers.get("grpc-status").is_some_and(|code| code == "0");
    Ok((if is_ok { 200 } else { 500 }, size))
}

/// Sends messages in one call, each when the one before has come back.
pub async fn stream(run: &LoadRun, mut sender: SendRequest<Bytes>) -> Result<(), h2::Error> {
    std::future::poll_fn(|cx| sender.poll_ready(cx)).await?;
    let (response, mut request) = sender.send_request(run.plan.requests.http2[0].clone(), false)?;
    request.send_data(Bytes::from_static(&MESSAGE), false)?;
    let mut body = response.await?.into_body();
    while let Some(turn) = run.turn().await {
        match read(&mut body, BODY).await? {
            0 => return Err(Reason::STREAM_CLOSED.into()),
            size => run.answered(turn, 200, size),
        }
        request.send_data(Bytes::from_static(&MESSAGE), false)?;
    }
    Ok(())
}

/// Reads at least `wanted` bytes, or up to the end.
async fn read(body: &mut RecvStream, wanted: usize) -> Result<u64, h2::Error> {
    let mut size = 0;
    while size < wanted
        && let Some(bytes) = body.data().await.transpose()?
    {
        size += bytes.len();
        body.flow_control().release_capacity(bytes.len())?;
    }
    Ok(size as u64)
}

/// Responds to the calls of a connection.
pub async fn serve(stream: TcpStream) -> Result<(), h2::Error> {
    let mut connection = h2::server::handshake(stream).await?;
    while let Some((request, respond)) = connection.accept().await.transpose()? {
        tokio::task::spawn_local(serve_call(request, respond));
    }
    Ok(())
}

async fn serve_call(
    call: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
) -> Result<(), h2::Error> {
    let mut head = Response::new(());
    let grpc = HeaderValue::from_static("application/grpc");
    head.headers_mut().insert("content-type", grpc);
    let mut response = respond.send_response(head, false)?;

    if call.uri().path() == processor::METHOD {
        processor::process(call.into_body(), &mut response).await?;
    } else {
        let mut request = call.into_body();
        while let Some(bytes) = request.data().await.transpose()? {
            request.flow_control().release_capacity(bytes.len())?;
            response.send_data(bytes, false)?;
        }
    }

    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    response.send_trailers(trailers)
}
