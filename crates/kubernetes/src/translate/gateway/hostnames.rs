//! How host names with wildcards relate. An empty name stands for all hosts, and `*.` for one or
//! more labels.

/// Whether all hosts of `narrow` are hosts of `wide`.
fn covers(wide: &str, narrow: &str) -> bool {
    match wide.strip_prefix('*') {
        Some(suffix) => narrow.ends_with(suffix),
        None => wide.is_empty() || wide == narrow,
    }
}

/// The hosts that two names have in common, if there are any.
pub fn intersection<'h>(one: &'h str, other: &'h str) -> Option<&'h str> {
    if covers(one, other) {
        Some(other)
    } else {
        covers(other, one).then_some(one)
    }
}

/// The host names that a route has on a listener, or `None` if it has none. An empty list stands
/// for all hosts.
pub fn on_listener<'h>(route: &'h [String], listener: &'h str) -> Option<Vec<&'h str>> {
    if route.is_empty() {
        return Some(Vec::from_iter(
            Some(listener).filter(|name| !name.is_empty()),
        ));
    }

    let shared = route.iter().filter_map(|name| intersection(name, listener));
    let mut shared = Vec::from_iter(shared);
    shared.sort_unstable();
    shared.dedup();
    (!shared.is_empty()).then_some(shared)
}

/// All other names that cover a name.
pub fn wider_than(name: &str) -> Vec<String> {
    let dots = name.match_indices('.');
    let wildcards = dots.map(|(at, _)| format!("*{}", &name[at..]));
    let all = wildcards.chain([String::new()]);
    all.filter(|wide| wide != name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_at_least_one_whole_label() {
        for (one, other, shared) in [
            ("*.shop.test", "a.shop.test", Some("a.shop.test")),
            ("*.shop.test", "a.b.shop.test", Some("a.b.shop.test")),
            ("*.shop.test", "*.test", Some("*.shop.test")),
            ("*.shop.test", "", Some("*.shop.test")),
            ("*.shop.test", "shop.test", None),
            ("*.shop.test", "workshop.test", None),
            ("a.test", "b.test", None),
        ] {
            assert_eq!(intersection(one, other), shared, "{one} {other}");
            assert_eq!(intersection(other, one), shared, "{other} {one}");
        }
        assert_eq!(wider_than("*.shop.test"), ["*.test", ""]);
    }
}
