//! Finds out whether two paths of routes can match the same request.
//!
//! That can't be decided for all regular expressions, so only their literal starts are compared.
//! Paths may therefore seem to overlap although they don't, but never the other way around.

/// The characters that end the literal start of a regular expression. The router decodes `%`.
const NOT_LITERAL: &str = r"\.+*?()|[]{}^$%";
/// The characters that make the one before them optional.
const OPTIONAL: [char; 3] = ['?', '*', '{'];

/// What all requests for a route's path start with, in lower case.
pub struct PathStart {
    text: String,
    rest: Rest,
}

/// What can follow the start of a path.
#[derive(Clone, Copy)]
enum Rest {
    Nothing,
    /// Nothing, or a slash and anything.
    Segments,
    Anything,
}

impl PathStart {
    pub fn of(route_path: &str) -> Self {
        let (text, rest) = match route_path.strip_prefix('~') {
            Some(pattern) => literal_start(pattern),
            None => (route_path.to_owned(), Rest::Anything),
        };
        Self {
            text: text.to_ascii_lowercase(),
            rest,
        }
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.covers(&other.text) || other.covers(&self.text)
    }

    fn covers(&self, path: &str) -> bool {
        path.strip_prefix(&self.text)
            .is_some_and(|rest| match self.rest {
                Rest::Nothing => rest.is_empty(),
                Rest::Segments => rest.is_empty() || rest.starts_with('/'),
                Rest::Anything => true,
            })
    }
}

fn literal_start(pattern: &str) -> (String, Rest) {
    let mut text = String::new();
    if may_have_alternatives(pattern) {
        return (text, Rest::Anything);
    }

    // The paths of ingress-nginx have a flag after their first slash.
    let after_flag = ["/(?i)", "/(?-i)"].map(|start| pattern.strip_prefix(start));
    let mut rest = pattern;
    if let [Some(after), _] | [_, Some(after)] = after_flag {
        text.push('/');
        rest = after;
    }

    while let Some((character, after)) = split_literal(rest)
        && !after.starts_with(OPTIONAL)
    {
        text.push(character);
        rest = after;
    }

    let rest = match rest.strip_prefix("(/|$)") {
        Some(after) if !after.starts_with(OPTIONAL) => Rest::Segments,
        _ if rest == "$" => Rest::Nothing,
        _ => Rest::Anything,
    };
    (text, rest)
}

/// The first character of a pattern if it only matches itself, and the rest.
fn split_literal(pattern: &str) -> Option<(char, &str)> {
    let mut characters = pattern.chars();
    let literal = match characters.next()? {
        '\\' => characters.next().filter(|it| "/-._+~".contains(*it)),
        first => Some(first).filter(|it| it.is_ascii() && !NOT_LITERAL.contains(*it)),
    };
    Some((literal?, characters.as_str()))
}

/// Whether a pattern may have a `|` outside of all groups, after which it starts again.
fn may_have_alternatives(pattern: &str) -> bool {
    let Some((before, _)) = pattern.rsplit_once('|') else {
        return false;
    };
    // Classes, comments and escapes can hide parentheses.
    if ["[", "#", r"\(", r"\)", r"\Q", r"\c"]
        .iter()
        .any(|part| before.contains(part))
    {
        return true;
    }

    let mut depth = 0;
    pattern.chars().any(|character| {
        depth += i32::from(character == '(') - i32::from(character == ')');
        character == '|' && depth <= 0
    })
}

#[cfg(test)]
mod tests {
    use super::PathStart;

    #[test]
    fn paths_overlap_unless_their_starts_rule_it_out() {
        for (path, expected) in [
            ("/", true),
            ("/admin/users", true),
            ("~/admin/users$", true),
            ("~/(?i)ADMIN(/|$)(.*)", true),
            ("~/.*", true),
            ("~/x?admin/", true),
            ("~/%61dmin/", true),
            ("~/shop|/admin/", true),
            ("~/shop[(]|/admin/", true),
            ("~/ad(/|$)?", true),
            ("/administrators", false),
            ("~/$", false),
            ("~/shop/(a|b)", false),
            ("~/(?i)ad(/|$)([a-z]+)", false),
            (r"~/\.well-known/", false),
        ] {
            let (one, other) = (PathStart::of(path), PathStart::of("/admin/"));
            assert_eq!(one.overlaps(&other), expected, "{path}");
            assert_eq!(other.overlaps(&one), expected, "{path}");
        }
    }
}
