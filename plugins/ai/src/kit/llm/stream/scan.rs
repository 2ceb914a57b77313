//! Looks at the fields of an event without building a tree. Most events only add some text.

use troop_kit::json::{
    EditedChunk, JsonPlace, JsonScanner, ScanFailure, ScannedPlace, ValueEditor,
};

/// What a value means. Providers nest the same keys differently, so they count at any depth.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EventPlace {
    /// Generated text, if it is a string.
    Text,
    /// Generated text of the Responses API, if it is a string.
    Delta,
    Type,
    /// Why the answer has ended, or an error.
    Ending,
    /// The usage, or the whole response that has it.
    Usage,
    Other,
}

impl JsonPlace for EventPlace {
    const OTHER: Self = Self::Other;

    fn members(self) -> &'static [(&'static str, Self)] {
        &[
            ("content", Self::Text),
            ("delta", Self::Delta),
            ("type", Self::Type),
            ("text", Self::Text),
            ("finish_reason", Self::Ending),
            ("usage", Self::Usage),
            ("arguments", Self::Text),
            ("partial_json", Self::Text),
            ("reasoning", Self::Text),
            ("reasoning_content", Self::Text),
            ("thinking", Self::Text),
            ("stop_reason", Self::Ending),
            ("error", Self::Ending),
            ("response", Self::Usage),
            ("usageMetadata", Self::Usage),
        ]
    }
}

impl ScannedPlace for EventPlace {
    const ROOT_OBJECT: Self = Self::Other;
    const ROOT_ARRAY: Self = Self::Other;

    fn element(self) -> Option<Self> {
        Some(Self::Other)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct EventScan {
    /// The size of the generated text, with its escapes.
    pub text_bytes: u64,
    /// Whether the event may have usage, an error or the end of the answer.
    pub is_notable: bool,
}

/// What has been found so far.
#[derive(Default)]
struct EventReader {
    text_bytes: u64,
    delta_bytes: u64,
    is_notable: bool,
    /// The Responses API sends each text again when it is complete, so only its deltas count.
    repeats_text: bool,
}

impl ValueEditor<EventPlace> for EventReader {
    type Error = ScanFailure;

    fn wants(&self, place: EventPlace) -> bool {
        !matches!(place, EventPlace::Usage | EventPlace::Other)
    }

    fn edit(&mut self, place: EventPlace, raw: &str) -> Result<Option<String>, ScanFailure> {
        let Some(text) = raw.strip_prefix('"').and_then(|raw| raw.strip_suffix('"')) else {
            return Ok(None);
        };
        match place {
            EventPlace::Text => self.text_bytes += text.len() as u64,
            EventPlace::Delta => self.delta_bytes += text.len() as u64,
            EventPlace::Type => {
                self.is_notable |= text.starts_with("message_") || text == "error";
                self.repeats_text |= text.starts_with("response.");
            }
            EventPlace::Ending => self.is_notable = true,
            EventPlace::Usage | EventPlace::Other => {}
        }
        Ok(None)
    }

    fn close(&mut self, place: EventPlace) -> Option<&'static str> {
        self.is_notable |= matches!(place, EventPlace::Ending | EventPlace::Usage);
        None
    }

    fn is_strict(&self) -> bool {
        false
    }
}

/// `json` is the data of an event, or a whole response.
pub fn scan(json: &[u8]) -> EventScan {
    let (mut chunk, mut found) = (EditedChunk::new(json), EventReader::default());
    let scanned = JsonScanner::<EventPlace>::default().scan(&mut chunk, 0..json.len(), &mut found);
    EventScan {
        text_bytes: match found.repeats_text {
            true => found.delta_bytes,
            false => found.text_bytes,
        },
        is_notable: found.is_notable || scanned.is_err(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_counted_and_other_news_is_noticed() {
        for (json, text_bytes, is_notable) in [
            (
                r#"{"choices":[{"delta":{"content":"a\n"},"finish_reason":null}]}"#,
                3,
                false,
            ),
            (
                r#"{"choices":[{"text":"\"usage\":{}"}],"usage":null}"#,
                12,
                false,
            ),
            (
                r#"{"type":"response.output_text.delta","delta":"ab"}"#,
                2,
                false,
            ),
            (
                r#"{"type":"response.output_text.done","text":"ab"}"#,
                0,
                false,
            ),
            (r#"{"choices":[{"finish_reason":"stop"}]}"#, 0, true),
            (r#"{"x_groq":{"us\u0061ge":{}}}"#, 0, true),
            (r#"{"type":"message_stop"}"#, 0, true),
            (r#"{"error":"failed"}"#, 0, true),
            ("[DONE]", 0, false),
            ("[".repeat(200).as_str(), 0, true),
        ] {
            let expected = EventScan {
                text_bytes,
                is_notable,
            };
            assert_eq!(scan(json.as_bytes()), expected, "{json}");
        }
    }
}
