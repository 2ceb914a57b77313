//! An external processor that lets the headers of requests and responses pass unchanged.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};
use bytes::{Buf, Bytes, BytesMut};
use h2::{RecvStream, SendStream};

pub const METHOD: &str = "/envoy.service.ext_proc.v3.ExternalProcessor/Process";

/// The framed answers `request_headers {}` and `response_headers {}`, in the order of a stream.
const ANSWERS: [&[u8]; 2] = [b"\0\0\0\0\x02\x0a\0", b"\0\0\0\0\x02\x12\0"];
/// The size of the flags and the length before each message.
const PREFIX: usize = 5;

/// The number of messages that all streams have answered.
static ANSWERED: AtomicU64 = AtomicU64::new(0);

/// Answers the messages of one stream until the gateway ends it.
pub async fn process(
    mut messages: RecvStream,
    response: &mut SendStream<Bytes>,
) -> Result<(), h2::Error> {
    let (mut received, mut answers) = (BytesMut::new(), ANSWERS.into_iter());
    while let Some(bytes) = messages.data().await.transpose()? {
        messages.flow_control().release_capacity(bytes.len())?;
        received.extend_from_slice(&bytes);

        while let Some(size) = first_message_size(&received) {
            received.advance(size);
            let answer = answers.next().ok_or(h2::Reason::PROTOCOL_ERROR)?;
            ANSWERED.fetch_add(1, Ordering::Relaxed);
            response.send_data(Bytes::from_static(answer), false)?;
        }
    }
    Ok(())
}

/// The size of the first message with its prefix, if all of it is there.
fn first_message_size(received: &[u8]) -> Option<usize> {
    let size = PREFIX + received.get(1..PREFIX)?.get_u32() as usize;
    (size <= received.len()).then_some(size)
}

/// Fails unless the gateway at this address sends a request and its response to the processor.
pub async fn check(address: SocketAddr) -> Result<()> {
    let before = ANSWERED.load(Ordering::Relaxed);
    let response = super::request(address, "unused").await?;
    ensure!(
        response.starts_with("http/1.1 200"),
        "a request has failed: {response}"
    );

    let answered = ANSWERED.load(Ordering::Relaxed) - before;
    ensure!(
        answered == 2,
        "the processor got {answered} messages for a request, instead of 2"
    );
    Ok(())
}
