//! Lets a follower take admin calls. It passes each one on to its member as it came, with the
//! client's token. The member authenticates, authorizes and audits it like a call of its own.

pub mod accept;
pub(crate) mod pass_on;

use std::net::SocketAddr;

use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The call is a [`PassedRequest`] with its body. The response is a [`PassedResponse`] with its
/// body, or with the beginning of it.
pub const REQUEST: &str = "admin.request";
/// The call is the number of a request. The response is the next part of its response's body, and
/// is empty at the end.
pub const READ: &str = "admin.read";
/// The notice is the number of a request whose client has left.
pub const CLOSE: &str = "admin.close";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PassedRequest {
    /// Identifies the request among those of its follower.
    pub number: u64,
    pub method: String,
    /// The path with the query.
    pub target: String,
    pub headers: PassedHeaders,
    /// `None` for a command on the follower's machine.
    pub client: Option<SocketAddr>,
    pub is_from_console: bool,
    /// The user whose session of the console the token comes from.
    pub session: Option<Uuid>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PassedResponse {
    pub status: u16,
    pub headers: PassedHeaders,
    /// The length of the whole body. A stream of events has none.
    pub length: Option<u64>,
    /// After a request that may have changed the configuration: a position that has the change.
    pub position: Option<u64>,
}

/// Names and values. Each character of a value stands for one byte, as values needn't be UTF-8.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PassedHeaders(pub Vec<(String, String)>);

impl PassedHeaders {
    fn of(headers: &HeaderMap, is_passed: impl Fn(&str) -> bool) -> Self {
        let mut passed = Vec::new();
        for (name, value) in headers.iter().filter(|(name, _)| is_passed(name.as_str())) {
            let value = value.as_bytes().iter().map(|byte| char::from(*byte));
            passed.push((name.as_str().to_owned(), value.collect()));
        }
        Self(passed)
    }

    /// Leaves out what isn't a valid header.
    fn parsed(&self) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
        self.0.iter().filter_map(|(name, value)| {
            let bytes = value.chars().map(|character| u8::try_from(character).ok());
            let value = HeaderValue::from_bytes(&bytes.collect::<Option<Vec<u8>>>()?).ok()?;
            Some((HeaderName::from_bytes(name.as_bytes()).ok()?, value))
        })
    }
}
