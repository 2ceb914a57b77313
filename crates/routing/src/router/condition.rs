//! Evaluates simple expressions directly on a request.
//!
//! Kong's engine first copies each field into a table, which costs more than the rest of routing.
//! Most expressions only compare texts, and get the same result here without an allocation.

use atc_router::ast::{BinaryOperator, Expression, LogicalExpression, Predicate, Value};

use crate::router::RouterInput;

/// An expression that only compares the host, path, method, protocol, server name and headers with
/// texts.
pub enum SimpleCondition {
    And(Box<[Self; 2]>),
    Or(Box<[Self; 2]>),
    Not(Box<Self>),
    Compare(TextField, TextOperator, Box<str>),
}

pub enum TextField {
    Host,
    Path,
    Method,
    Protocol,
    ServerName,
    /// With `any`, one of several values must match instead of all.
    Header {
        name: Box<str>,
        any: bool,
    },
}

#[derive(Clone, Copy)]
pub enum TextOperator {
    Equals,
    Prefix,
    Suffix,
}

impl SimpleCondition {
    /// Returns `None` if the expression needs the engine.
    pub fn of(expression: &Expression) -> Option<Self> {
        let logical = match expression {
            Expression::Predicate(predicate) => return Self::of_predicate(predicate),
            Expression::Logical(logical) => logical.as_ref(),
        };
        Some(match logical {
            LogicalExpression::And(a, b) => Self::And(Box::new([Self::of(a)?, Self::of(b)?])),
            LogicalExpression::Or(a, b) => Self::Or(Box::new([Self::of(a)?, Self::of(b)?])),
            LogicalExpression::Not(inner) => Self::Not(Box::new(Self::of(inner)?)),
        })
    }

    fn of_predicate(predicate: &Predicate) -> Option<Self> {
        let ((false, any), Value::String(text)) =
            (predicate.lhs.get_transformations(), &predicate.rhs)
        else {
            return None;
        };

        let operator = match predicate.op {
            BinaryOperator::Equals => TextOperator::Equals,
            BinaryOperator::Prefix => TextOperator::Prefix,
            BinaryOperator::Postfix => TextOperator::Suffix,
            _ => return None,
        };
        let field = match predicate.lhs.var_name.as_str() {
            "http.host" => TextField::Host,
            "http.path" => TextField::Path,
            "http.method" => TextField::Method,
            "net.protocol" => TextField::Protocol,
            "tls.sni" => TextField::ServerName,
            other => TextField::Header {
                name: other.strip_prefix("http.headers.")?.into(),
                any,
            },
        };
        Some(Self::Compare(field, operator, text.as_str().into()))
    }

    /// `host` is that of the request, in lower case and without its port. Like the engine, this
    /// sets `prefix` to the length of the last text that the path was successfully compared with.
    pub fn matches(&self, query: &RouterInput<'_>, host: &str, prefix: &mut Option<usize>) -> bool {
        let (field, operator, text) = match self {
            Self::And(both) => return both.iter().all(|one| one.matches(query, host, prefix)),
            Self::Or(both) => return both.iter().any(|one| one.matches(query, host, prefix)),
            Self::Not(inner) => return !inner.matches(query, host, prefix),
            Self::Compare(field, operator, text) => (field, *operator, &**text),
        };
        let fits = |value: &str| match operator {
            TextOperator::Equals => value == text,
            TextOperator::Prefix => value.starts_with(text),
            TextOperator::Suffix => value.ends_with(text),
        };

        match field {
            TextField::Host => fits(host),
            TextField::Method => fits(query.method),
            TextField::Protocol => fits(query.scheme),
            TextField::ServerName => query.sni.is_some_and(fits),
            TextField::Path => {
                let is_match = fits(query.path);
                if is_match {
                    *prefix = Some(text.len());
                }
                is_match
            }
            TextField::Header { name, any } => {
                let mut results = header_values(query, name)
                    .map(|value| fits(&String::from_utf8_lossy(value)))
                    .peekable();
                match any {
                    true => results.any(|is_match| is_match),
                    false => results.peek().is_some() && results.all(|is_match| is_match),
                }
            }
        }
    }
}

/// The values of the field `http.headers.NAME`, in which `_` also stands for `-`.
pub fn header_values<'a>(
    query: &'a RouterInput<'_>,
    name: &'a str,
) -> impl Iterator<Item = &'a [u8]> {
    query.headers.iter().filter_map(move |(sent, value)| {
        let mut pairs = sent.iter().zip(name.bytes());
        let is_named = sent.len() == name.len()
            && pairs.all(|(a, b)| *a == b'-' && b == b'_' || a.eq_ignore_ascii_case(&b));
        is_named.then_some(value)
    })
}

#[cfg(test)]
mod tests {
    use atc_router::context::{Context, Match};
    use atc_router::interpreter::Execute;
    use troop_http::Headers;

    use super::*;
    use crate::router::expressions::{SCHEMA, compile, fill};

    const PREDICATES: [&str; 10] = [
        r#"http.host == "a.test""#,
        r#"http.host =^ ".test""#,
        r#"http.path == "/a""#,
        r#"http.path ^= "/a/""#,
        r#"http.path =^ "/b""#,
        r#"http.method == "GET""#,
        r#"net.protocol == "https""#,
        r#"tls.sni ^= "a.""#,
        r#"http.headers.x_tier == "gold""#,
        r#"any(http.headers.x_tier) == "gold""#,
    ];

    fn assert_same_as_engine(text: &str, query: &RouterInput<'_>) {
        let expression = compile(text).expect("a valid expression");
        let mut context = Context::new(&SCHEMA);
        for field in [
            "http.host",
            "http.path",
            "http.method",
            "net.protocol",
            "tls.sni",
            "http.headers.x_tier",
        ] {
            fill(&mut context, field, query);
        }
        let mut found = Match::new();
        let is_match = expression.execute(&mut context, &mut found);
        let expected_prefix = match found.matches.get("http.path") {
            Some(Value::String(path)) => Some(path.len()),
            _ => None,
        };

        let simple = SimpleCondition::of(&expression).expect("a simple expression");
        let mut prefix = None;
        let result = simple.matches(query, query.host(), &mut prefix);
        assert_eq!((result, prefix), (is_match, expected_prefix), "{text}");
    }

    #[test]
    fn results_are_those_of_the_engine() {
        for (host, path, sni, tiers) in [
            ("a.test", "/a", None, &[][..]),
            ("b.test", "/a/b", Some("a.test"), &["gold"]),
            ("a.example", "/b", Some("b.test"), &["free", "gold"]),
        ] {
            let mut headers = Headers::new();
            headers.append("Host", host);
            for tier in tiers {
                headers.append("X-Tier", *tier);
            }
            let query = RouterInput {
                method: if sni.is_some() { "GET" } else { "PUT" },
                path,
                query: None,
                headers: &headers,
                scheme: if sni.is_some() { "https" } else { "http" },
                sni,
                tls: sni.is_some(),
                source: ([127, 0, 0, 1], 1).into(),
                destination: ([127, 0, 0, 1].into(), 80),
            };

            for a in PREDICATES {
                for b in PREDICATES {
                    assert_same_as_engine(&format!("{a} && {b}"), &query);
                    assert_same_as_engine(&format!("!({a}) || {b}"), &query);
                }
            }
        }
    }
}
