//! Finds the reserved tags that are unknown, misplaced or malformed. They never make an entity
//! invalid, as stored entities and existing files must still load.

use std::fmt;

use serde_json::Value;

use super::{ALL, FOR_TLS, ReservedTag, SPLIT, TagValue, WEIGHT, weight_in_thousandths};
use crate::service::TLS_PROTOCOLS;

/// Only the first is correct. Tags that start with one of the others are reported.
const PREFIXES: [&str; 3] = ["troop", "Troop", "TROOP"];

/// A tag that doesn't do what its author meant.
#[derive(Debug)]
pub struct TagMistake {
    tag: String,
    kind: MistakeKind,
}

#[derive(Clone, Copy, Debug)]
enum MistakeKind {
    /// The tag isn't declared. This has the declared one that it resembles.
    Unknown(Option<&'static ReservedTag>),
    /// The tag belongs on another kind of entity.
    Misplaced(&'static ReservedTag),
    Malformed(&'static ReservedTag),
    /// The entity already has this tag with another value.
    Repeated,
    /// The tag has no effect, because its entity lacks what this text names.
    Lacks(&'static str),
}

/// Whether an entity's JSON text may have a reserved tag. Most have none, and need no parsing.
pub fn may_occur_in(text: &str) -> bool {
    PREFIXES.iter().any(|prefix| text.contains(prefix))
}

/// The mistakes in the tags of an entity of this collection. Its `fields` don't have to be valid.
pub fn mistakes(entity: &str, fields: &Value) -> Vec<TagMistake> {
    let tags = fields["tags"].as_array().into_iter().flatten();
    let tags = tags.filter_map(Value::as_str);
    let has_weight = tags.clone().any(|tag| WEIGHT.value_in(tag).is_some());
    let protocol = fields["protocol"].as_str();
    let lacks_tls = protocol.is_some_and(|protocol| !TLS_PROTOCOLS.contains(&protocol));

    let (mut found, mut seen) = (Vec::new(), Vec::new());
    for tag in tags {
        let Some((name, _)) = name_and_value(tag) else {
            continue;
        };

        let kind = match ReservedTag::of(tag) {
            None => MistakeKind::Unknown(resembled_by(name)),
            Some(known) if !known.applies_to(entity) => MistakeKind::Misplaced(known),
            Some(known) if seen.contains(&known) => MistakeKind::Repeated,
            Some(known) => {
                if !known.repeats {
                    seen.push(known);
                }
                if !known.value.accepts(&tag[known.start.len()..]) {
                    MistakeKind::Malformed(known)
                } else if lacks_tls && FOR_TLS.contains(&known) {
                    MistakeKind::Lacks("a protocol with TLS")
                } else if !has_weight && *known == SPLIT {
                    MistakeKind::Lacks("a weight")
                } else {
                    continue;
                }
            }
        };

        let tag = tag.to_owned();
        found.push(TagMistake { tag, kind });
    }
    found
}

/// Splits a tag that may be misspelt. Returns `None` if it is one of the user's own tags.
fn name_and_value(tag: &str) -> Option<(&str, &str)> {
    let mut prefixes = PREFIXES.iter();
    let rest = prefixes.find_map(|prefix| tag.trim().strip_prefix(prefix))?;
    let has_colon = rest.starts_with(':');
    let rest = rest.trim_start_matches([':', '-', '_', '.', ';', ' ']);
    let (name, value) = rest.split_once(['=', ':']).unwrap_or((rest, ""));

    // Without the colon, only a declared name with a value shows that the tag was meant for Troop.
    let is_declared = || {
        ALL.map(ReservedTag::name)
            .contains(&&*name.replace('-', "_"))
    };
    (has_colon || (!value.is_empty() && is_declared())).then_some((name.trim(), value.trim()))
}

fn resembled_by(name: &str) -> Option<&'static ReservedTag> {
    let closest = schema::closest(name, ALL.map(ReservedTag::name))?;
    ALL.into_iter().find(|known| known.name() == closest)
}

impl TagMistake {
    /// The name of the rule in `troop config lint`, and in the warnings of forms.
    pub const RULE: &str = "invalid-tag";

    /// The tag as it was written.
    pub fn tag(&self) -> &str {
        &self.tag
    }

    /// Whether the tag is evidently meant to identify a TLS server, but isn't read as such a tag.
    pub fn is_unread_tls_tag(&self) -> bool {
        match self.kind {
            MistakeKind::Unknown(Some(meant)) | MistakeKind::Misplaced(meant) => {
                FOR_TLS.contains(&meant)
            }
            MistakeKind::Unknown(None) => {
                let (name, _) = name_and_value(&self.tag).unwrap_or_default();
                let name = name.to_ascii_lowercase();
                let mut words = name.split(|c: char| !c.is_ascii_alphabetic());
                words.any(|word| matches!(word, "tls" | "ssl" | "san" | "sans" | "sni"))
            }
            MistakeKind::Malformed(_) | MistakeKind::Repeated | MistakeKind::Lacks(_) => false,
        }
    }

    /// What is wrong, as the rest of a sentence that starts with "This tag".
    pub fn problem(&self) -> String {
        match self.kind {
            MistakeKind::Unknown(_) => "is unknown".to_owned(),
            MistakeKind::Misplaced(known) => {
                format!("only applies to {}", known.entity.unwrap_or_default())
            }
            MistakeKind::Malformed(_) => "has an invalid value".to_owned(),
            MistakeKind::Repeated => "contradicts an earlier one".to_owned(),
            MistakeKind::Lacks(what) => format!("needs {what}"),
        }
    }

    /// What the gateway does because of the mistake.
    pub fn effect(&self) -> String {
        if self.is_unread_tls_tag() {
            return "it checks no certificate, and on a route, service, upstream or target it \
                stops the traffic to TLS servers that no valid tag identifies"
                .to_owned();
        }

        match self.kind {
            MistakeKind::Malformed(known) if known.value == TagValue::Weight => {
                let weight = weight_in_thousandths(&self.tag[known.start.len()..]);
                format!("the weight counts as {}", weight as f64 / 1000.0)
            }
            MistakeKind::Malformed(known) if FOR_TLS.contains(&known) => {
                "no valid certificate matches it".to_owned()
            }
            MistakeKind::Repeated => "only one of them is used".to_owned(),
            _ => "it has no effect".to_owned(),
        }
    }

    /// What to do about it, as an instruction.
    pub fn fix(&self) -> String {
        if let Some(correct) = self.correction() {
            return format!("write '{correct}'");
        }

        match self.kind {
            MistakeKind::Unknown(None) => "remove it, or give it another prefix".to_owned(),
            MistakeKind::Unknown(Some(known)) | MistakeKind::Malformed(known) => {
                let (value, example) = (known.value.description(), known.with(known.example));
                format!("give it {value}, as in '{example}'")
            }
            MistakeKind::Misplaced(_) => "move it there, or remove it".to_owned(),
            MistakeKind::Repeated => "remove one of them".to_owned(),
            MistakeKind::Lacks(what) => format!("set {what}, or remove the tag"),
        }
    }

    /// The valid tag that a misspelt one probably stands for.
    pub fn correction(&self) -> Option<String> {
        let MistakeKind::Unknown(Some(meant)) = self.kind else {
            return None;
        };
        let (_, value) = name_and_value(&self.tag)?;
        meant.value.accepts(value).then(|| meant.with(value))
    }
}

/// Writes the rest of a sentence that starts with the entity.
impl fmt::Display for TagMistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (tag, problem, effect, fix) = (&self.tag, self.problem(), self.effect(), self.fix());
        write!(f, "has the tag '{tag}', which {problem}: {effect}; {fix}")
    }
}
