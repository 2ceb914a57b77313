//! The rules for keys: which ones a parser may take for the same, and which values they lead to.

use std::borrow::Cow;

use serde_json::{Map, Value};

/// A value that a plugin knows by the keys that lead to it. This is usually an enum.
pub trait JsonPlace: Copy + Eq + 'static {
    /// The place of every value that has none of its own.
    const OTHER: Self;

    /// The known keys of an object at this place, and the places of their values. Keys are ASCII.
    fn members(self) -> &'static [(&'static str, Self)];
}

/// Whether a parser that ignores case may take `found` for the ASCII key `known`. Go's decoder also
/// takes the long s for `s`, and the Kelvin sign for `k`. Others follow all of Unicode's mappings,
/// which turn `ß` into `SS`.
pub fn is_alike(found: &str, known: &str) -> bool {
    if found.is_ascii() {
        return found.eq_ignore_ascii_case(known);
    }

    folded(found).eq(folded(known))
}

/// The letters of a key in a form that is the same for all keys that are [alike](is_alike).
pub fn folded(key: &str) -> impl Iterator<Item = char> {
    // The lower case of the dotted capital I keeps the dot, except in Turkish.
    let letters = key.chars().map(|c| if c == 'İ' { 'i' } else { c });
    letters
        .flat_map(char::to_lowercase)
        .flat_map(char::to_uppercase)
}

/// Whether an object has one of these ASCII keys in another case. See [`is_alike`].
pub fn has_other_case(object: &Map<String, Value>, names: &[&str]) -> bool {
    let is_other_case = |found: &str, name: &str| found != name && is_alike(found, name);
    object
        .keys()
        .any(|found| names.iter().any(|name| is_other_case(found, name)))
}

/// The member of an object at `place` that has exactly this key.
#[inline]
pub(super) fn exact_member<P: JsonPlace>(place: P, key: &[u8]) -> Option<P> {
    let mut members = place.members().iter();
    let found = members.find(|(name, _)| name.as_bytes() == key);
    found.map(|(_, member)| *member)
}

/// The member of an object at `place` that a parser may take this key for, and its proper key.
#[inline]
pub(super) fn alike_member<P: JsonPlace>(place: P, key: &str) -> Option<(&'static str, P)> {
    // Nearly all keys are ASCII, and their length alone rules out most members.
    let is_ascii = key.is_ascii();
    let members = place.members().iter().copied();
    members
        .filter(|(name, _)| !is_ascii || name.len() == key.len())
        .find(|(name, _)| is_alike(key, name))
}

/// Whether one of these decoded keys occurs twice. Their order may change.
#[inline]
pub(super) fn has_repeats(keys: &mut [Cow<str>]) -> bool {
    if keys.len() <= 8 {
        return (1..keys.len()).any(|at| keys[..at].contains(&keys[at]));
    }
    keys.sort_unstable();
    keys.windows(2).any(|pair| pair[0] == pair[1])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::uncounted_object;

    #[test]
    fn keys_are_alike_if_any_mapping_of_case_makes_them_equal() {
        for (found, known) in [
            ("Name", "name"),
            ("meſſages", "messages"),
            ("tas\u{212a}Id", "taskId"),
            ("İd", "id"),
            ("ıd", "id"),
            ("meßages", "messages"),
            ("meẞages", "messages"),
            ("\u{fb06}ream", "stream"),
        ] {
            assert!(is_alike(found, known), "{found}");
        }
        for found in ["", "nam", "names", "näme", "nаme"] {
            assert!(!is_alike(found, "name"), "{found}");
        }
    }

    #[test]
    fn names_in_another_case() {
        let names = ["messages", "role", "input"];
        for (text, expected) in [
            (r#"{"messages":1,"Role":2}"#, true),
            (r#"{"meſſages":1}"#, true),
            (r#"{"\u0130nput":1}"#, true),
            (r#"{"messages":1,"role":2,"Other":3}"#, false),
        ] {
            let object = uncounted_object(text.as_bytes()).expect("an object");
            assert_eq!(has_other_case(&object, &names), expected, "{text}");
        }
    }

    #[test]
    fn a_repeated_key_is_found_among_any_number_of_keys() {
        for size in 1..20 {
            let mut keys = Vec::from_iter((0..=size).map(|n| Cow::from((n % size).to_string())));
            assert!(!has_repeats(&mut keys[1..]), "{size}");
            assert!(has_repeats(&mut keys), "{size}");
        }
    }
}
