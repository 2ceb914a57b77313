//! Writes the same JSON as `serde_json`, with less work for fixed names and ordinary text.

use serde::Serialize;
use troop_runtime::services::redact::CREDENTIAL_MARKS;

/// For each byte, whether it can be in [verbatim](is_verbatim) text.
static VERBATIM: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = b' ';
    while byte <= b'~' {
        table[byte as usize] = byte != b'"' && byte != b'\\';
        byte += 1;
    }
    let mut at = 0;
    while at < CREDENTIAL_MARKS.len() {
        table[CREDENTIAL_MARKS[at] as usize] = false;
        at += 1;
    }
    table
};

/// Whether this is ASCII with nothing to escape, and nothing that `Redactor::hide` would replace.
pub fn is_verbatim(text: &[u8]) -> bool {
    text.iter()
        .fold(true, |all, byte| all & VERBATIM[usize::from(*byte)])
}

/// JSON that is being written. Each value is followed by a comma, which is removed if it turns out
/// to be the last.
pub struct RecordJson(Vec<u8>);

impl RecordJson {
    pub fn with_capacity(bytes: usize) -> Self {
        Self(Vec::with_capacity(bytes))
    }

    pub fn finish(mut self) -> Vec<u8> {
        self.0.pop();
        self.0
    }

    /// Starts a member whose name has nothing to escape. Inlined, as copying a constant takes no
    /// call.
    #[inline(always)]
    pub fn key(&mut self, name: &'static str) -> &mut Self {
        self.0.push(b'"');
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(b"\":");
        self
    }

    /// Starts a member whose name is a JSON string already.
    pub fn raw_key(&mut self, name: &str) -> &mut Self {
        self.0.extend_from_slice(name.as_bytes());
        self.0.push(b':');
        self
    }

    pub fn object(&mut self, members: impl FnOnce(&mut Self)) {
        self.0.push(b'{');
        members(self);
        self.close(b'}');
    }

    pub fn list(&mut self, elements: impl FnOnce(&mut Self)) {
        self.0.push(b'[');
        elements(self);
        self.close(b']');
    }

    fn close(&mut self, bracket: u8) {
        self.0.pop_if(|last| *last == b',');
        self.0.extend_from_slice(&[bracket, b',']);
    }

    pub fn text(&mut self, text: &str) {
        match is_verbatim(text.as_bytes()) {
            true => self.verbatim(text.as_bytes()),
            false => self.value(text),
        }
    }

    /// Only for text that [`is_verbatim`].
    pub fn verbatim(&mut self, text: &[u8]) {
        self.0.push(b'"');
        self.0.extend_from_slice(text);
        self.0.extend_from_slice(b"\",");
    }

    pub fn value(&mut self, value: impl Serialize) {
        // cannot fail: writing to memory
        let _ = serde_json::to_writer(&mut self.0, &value);
        self.0.push(b',');
    }

    /// Adds a member, unless it is `None`.
    pub fn optional(&mut self, name: &'static str, value: Option<impl Serialize>) {
        if let Some(value) = value {
            self.key(name).value(value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_that_of_serde() {
        for character in '\0'..='\u{200}' {
            let text = format!("a{character}");
            let mut json = RecordJson::with_capacity(0);
            json.object(|json| {
                json.key("a").list(|json| {
                    json.object(|_| {});
                    json.text(&text);
                });
                json.optional("b", Some(1));
                json.optional("c", None::<u8>);
            });
            let expected = serde_json::json!({"a": [{}, text], "b": 1}).to_string();
            assert_eq!(json.finish(), expected.as_bytes());
        }
    }
}
