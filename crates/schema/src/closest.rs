//! "Did you mean": finds the known name that is similar to a misspelled one.

/// The candidate that `name` is probably a misspelling of. Ignores case, `_` and `-`. Up to a third
/// of the letters may be wrong, but at most three.
pub fn closest<'a>(name: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let name = normal(name);
    let tolerated = (name.chars().count() / 3).clamp(1, 3);
    let mut best = None;
    for candidate in candidates {
        let known = normal(candidate);
        // each letter that it lacks takes an edit, and counting them is much cheaper
        if name.chars().filter(|c| !known.contains(*c)).count() > tolerated {
            continue;
        }
        let distance = strsim::damerau_levenshtein(&name, &known);
        if distance <= tolerated && best.is_none_or(|(least, _)| distance < least) {
            best = Some((distance, candidate));
        }
    }
    best.map(|(_, candidate)| candidate)
}

fn normal(name: &str) -> String {
    // limits the cost of long names, as each is compared with all candidates
    name.chars()
        .take(100)
        .filter(|c| !matches!(c, '-' | '_'))
        .map(|c| c.to_ascii_lowercase())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::closest;

    #[test]
    fn misspelt_names_are_recognized_and_others_are_not() {
        for (name, found) in [
            ("rate-limitng", Some("rate-limiting")),
            ("ratelimiting", Some("rate-limiting")),
            ("ratelimit", Some("rate-limiting")),
            ("Key_Auth", Some("key-auth")),
            ("alc", Some("acl")),
            ("nope", None),
            ("my-plugin", None),
            ("", None),
        ] {
            let names = ["rate-limiting", "key-auth", "acl", "cors"];
            assert_eq!(closest(name, names), found, "{name}");
        }
    }
}
