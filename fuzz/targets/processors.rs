//! The answers of external processors.

use bytes::Bytes;
use troop_grpc::ext_proc::answer::{Answer, Step};
use troop_grpc::ext_proc::protocol::ProtocolConfiguration;
use troop_http::syntax::is_value;

use super::FuzzTarget;

pub const TARGETS: &[FuzzTarget] = &[FuzzTarget::new("processor_answer", processor_answer)];

/// No answer that is accepted can add a line to a request or a response.
fn processor_answer(bytes: &[u8]) -> bool {
    let message = Bytes::copy_from_slice(bytes);
    let modes = ProtocolConfiguration::default();
    let headers = match Answer::read(message, Step::RequestHeaders, modes) {
        Ok(Answer::Continue(changes)) => changes.headers,
        Ok(Answer::Respond(own)) => own.headers,
        Ok(Answer::Done) | Err(_) => return false,
    };

    for header in &headers.set {
        assert!(header.name.bytes().all(|byte| byte.is_ascii_graphic()));
        assert!(is_value(&header.value));
    }
    let target = headers.target.unwrap_or_default();
    assert!(!target.contains([' ', '\r', '\n', '\0']));
    true
}
