//! The headers in a log record: an object with names in lower case, and without credentials.
//! Repeated ones become lists.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use smallvec::SmallVec;
use troop_http::Headers;
use troop_plugin::exchange::{Delivery, ResponseSource};
use troop_runtime::services::redact::{REDACTED, Redactor, hide_cookies};

use super::writer::{RecordJson, is_verbatim};
use super::{MAX_COMPARED, grouped};

/// A thread that knows this many names forgets them all, as clients can invent more.
const MAX_KNOWN: usize = 256;
/// Longer names are not remembered.
const MAX_KNOWN_LENGTH: usize = 64;

thread_local! {
    static KNOWN: RefCell<KnownNames> = RefCell::default();
}

#[derive(Clone, Copy)]
pub enum LoggedMessage {
    Request,
    Response {
        source: ResponseSource,
        delivery: Option<Delivery>,
    },
}

impl LoggedMessage {
    /// Headers that are not logged: those that depend on the connection, and the Date of the
    /// gateway's own responses, which is added later.
    fn hides(self, name: &str) -> bool {
        match self {
            Self::Request => false,
            Self::Response { source, delivery } => match name {
                "connection" | "keep-alive" | "transfer-encoding" => true,
                "content-length" => delivery.is_some_and(|d| d.length.is_some()),
                "date" => source == ResponseSource::Gateway,
                _ => false,
            },
        }
    }
}

/// Writes the members of the object.
pub fn write(json: &mut RecordJson, headers: &Headers, kind: LoggedMessage, redactor: &Redactor) {
    let mut fields = Vec::with_capacity(headers.len());
    let mut hashes = SmallVec::<[u32; MAX_COMPARED]>::new();
    let mut may_repeat = headers.len() > MAX_COMPARED;
    KNOWN.with_borrow_mut(|known| {
        for (spelled, value) in headers.iter() {
            let name = known.get(spelled, redactor);
            if kind.hides(&name.lower_case) {
                continue;
            }
            if !may_repeat {
                may_repeat = hashes.contains(&name.hash);
                hashes.push(name.hash);
            }
            fields.push((name, value));
        }
    });

    if may_repeat {
        for (name, values) in grouped(&fields) {
            json.raw_key(&name.json);
            match &values[..] {
                [value] => name.write_value(json, value, redactor),
                values => json.list(|json| {
                    for value in values {
                        name.write_value(json, value, redactor);
                    }
                }),
            }
        }
    } else {
        for (name, value) in &fields {
            name.write_value(json.raw_key(&name.json), value, redactor);
        }
    }
    if let LoggedMessage::Response {
        delivery: Some(delivery),
        ..
    } = kind
    {
        if let Some(length) = delivery.length {
            json.key("content-length")
                .text(itoa::Buffer::new().format(length));
        }
        if delivery.chunked {
            json.key("transfer-encoding").text("chunked");
        }
        json.key("connection").text(match delivery.keep_alive {
            true => "keep-alive",
            false => "close",
        });
    }
}

/// How the headers with a name are logged.
#[derive(PartialEq, Eq, Hash)]
struct LoggedName {
    lower_case: String,
    /// Its hash, which is faster to compare.
    hash: u32,
    /// The name as a JSON string.
    json: String,
    is_secret: bool,
}

impl LoggedName {
    fn new(spelled: &[u8], redactor: &Redactor) -> Self {
        let lower_case = String::from_utf8_lossy(spelled).to_ascii_lowercase();
        Self {
            json: serde_json::to_string(&lower_case).expect("any text can be JSON"),
            is_secret: redactor.is_secret(&lower_case),
            hash: ahash::RandomState::with_seed(0).hash_one(&lower_case) as u32,
            lower_case,
        }
    }

    fn write_value(&self, json: &mut RecordJson, value: &[u8], redactor: &Redactor) {
        match self.lower_case.as_str() {
            "cookie" => json.value(hide_cookies(&String::from_utf8_lossy(value), false)),
            "set-cookie" => json.value(hide_cookies(&String::from_utf8_lossy(value), true)),
            _ if self.is_secret => json.text(REDACTED),
            _ if is_verbatim(value) => json.verbatim(value),
            _ => json.value(redactor.hide(&String::from_utf8_lossy(value))),
        }
    }
}

/// The names that a thread has logged. Most messages have the same few.
#[derive(Default)]
struct KnownNames {
    by_spelling: HashMap<Box<[u8]>, Rc<LoggedName>, ahash::RandomState>,
    /// The [`Redactor::revision`] for which they are valid.
    revision: u64,
}

impl KnownNames {
    fn get(&mut self, spelled: &[u8], redactor: &Redactor) -> Rc<LoggedName> {
        let revision = redactor.revision();
        if self.revision != revision || self.by_spelling.len() >= MAX_KNOWN {
            self.by_spelling.clear();
            self.revision = revision;
        }
        if let Some(name) = self.by_spelling.get(spelled) {
            return Rc::clone(name);
        }
        let name = Rc::new(LoggedName::new(spelled, redactor));
        if spelled.len() <= MAX_KNOWN_LENGTH {
            self.by_spelling.insert(spelled.into(), Rc::clone(&name));
        }
        name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_name_can_become_a_secret() {
        let (mut known, redactor) = (KnownNames::default(), Redactor::default());
        for name in ["Mine", "Yours"] {
            assert!(!known.get(name.as_bytes(), &redactor).is_secret);
            redactor.add([name].into_iter());
            assert!(known.get(name.as_bytes(), &redactor).is_secret);
        }
    }

    #[test]
    fn invented_names_take_limited_memory() {
        let (mut known, redactor) = (KnownNames::default(), Redactor::default());
        known.get(&[b'a'; MAX_KNOWN_LENGTH + 1], &redactor);
        assert!(known.by_spelling.is_empty());
        for number in 0..2 * MAX_KNOWN {
            known.get(number.to_string().as_bytes(), &redactor);
            assert!(known.by_spelling.len() <= MAX_KNOWN);
        }
    }
}
