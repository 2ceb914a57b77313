//! Reads the messages of alerts from release 008ec616, which have no `past_message`.

use super::alert::Alert;

/// What can follow the route's name in that version, and its past tense. New rules need no entry.
const VERBS: [(&str, &str); 4] = [
    (" is ", " was "),
    (" has been ", " was "),
    (" has not been ", " was not "),
    (
        " has lost requests, which now get ",
        " lost requests, which got ",
    ),
];

/// `None` if the message is in the past tense already.
pub fn past_message(alert: &Alert) -> Option<String> {
    let name = alert.entity.label();
    let text = alert.message.strip_prefix(name)?;
    VERBS.into_iter().find_map(|(present, past)| {
        let rest = text.strip_prefix(present)?;
        Some(format!("{name}{past}{rest}"))
    })
}
