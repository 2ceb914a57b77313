//! The conditions of a route in a form that doesn't depend on how they were written. Whatever asks
//! whether two routes have the same conditions compares this form.
//!
//! It ignores what doesn't decide which route gets a request: the order of lists, repeated values,
//! the case of names, and the layout of an expression.

use std::collections::BTreeSet;
use std::net::IpAddr;

use atc_router::ast::{Expression, LogicalExpression};
use ipnet::IpNet;
use troop_model::{AddressAndPort, Route};
use uuid::Uuid;

use super::expressions::compile;
use super::pattern::{HostPattern, RouteHost};

/// A digest of the normal form. Routes with the same key match the same traffic with the same
/// priority. Keys can differ between versions, so they must not be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ConditionsKey(Uuid);

impl ConditionsKey {
    /// Compiles the route's expression, if it has one. So keep the result if you need it often.
    pub fn of(route: &Route) -> Self {
        let protocols = BTreeSet::from_iter(route.protocols.iter());
        let Self(others) = Self::without_protocols(route);
        Self(Uuid::new_v5(&others, format!("{protocols:?}").as_bytes()))
    }

    /// The key for comparing routes that are known to have a protocol in common.
    pub fn without_protocols(route: &Route) -> Self {
        let lists = [
            set_of(route.paths.as_ref(), String::clone),
            set_of(route.methods.as_deref(), String::clone),
            set_of(route.listeners.as_deref(), String::clone),
            set_of(route.hosts.as_ref(), |host| {
                format!("{:?}", RouteHost::parse(host))
            }),
            set_of(route.snis.as_deref(), |name| {
                format!("{:?}", HostPattern::parse(name))
            }),
            set_of(route.sources.as_deref(), normal_address),
            set_of(route.destinations.as_deref(), normal_address),
        ];

        // Each of the two priorities only counts with its own kind of condition.
        let mut paths = route.paths.iter().flatten();
        let has_pattern = paths.any(|path| path.starts_with('~'));
        let regex_priority = route.regex_priority.filter(|_| has_pattern).unwrap_or(0);
        let expression = route.expression.as_ref().map(|text| {
            let normal = compile(text).map(|parsed| normal_expression(&parsed));
            (normal.map_err(|_| text), route.priority)
        });

        let form = (lists, normal_headers(route), regex_priority, expression);
        Self(Uuid::new_v5(&Uuid::nil(), format!("{form:?}").as_bytes()))
    }
}

/// A missing list is the same as an empty one.
fn set_of<T>(list: Option<&Vec<T>>, normalize: impl Fn(&T) -> String) -> BTreeSet<String> {
    list.into_iter().flatten().map(normalize).collect()
}

/// An address stays different from the network that only contains it, as it has a higher priority.
fn normal_address(end: &AddressAndPort) -> String {
    let ip = end.ip.as_deref().map(|text| {
        if let Ok(ip) = text.parse::<IpAddr>() {
            return ip.to_canonical().to_string();
        }
        let network = text.parse::<IpNet>();
        network.map_or_else(|_| text.to_owned(), |network| network.trunc().to_string())
    });
    format!("{ip:?} {:?}", end.port)
}

fn normal_headers(route: &Route) -> Vec<(String, BTreeSet<String>)> {
    let mut headers = Vec::new();
    for (name, values) in route.headers.iter().flatten() {
        // A pattern keeps its case, because `\d` and `\D` differ.
        let values = set_of(Some(values), |value| match value.starts_with("~*") {
            true => value.clone(),
            false => value.to_ascii_lowercase(),
        });
        headers.push((name.to_ascii_lowercase().replace('_', "-"), values));
    }

    headers.sort();
    headers
}

/// Sorts the operands of `&&` and `||`.
fn normal_expression(expression: &Expression) -> String {
    let operator = match expression {
        Expression::Predicate(predicate) => return format!("{predicate:?}"),
        Expression::Logical(logical) => match &**logical {
            LogicalExpression::Not(inner) => return format!("!({})", normal_expression(inner)),
            LogicalExpression::And(..) => "&&",
            LogicalExpression::Or(..) => "||",
        },
    };

    // A chain of one operator can be long, so it is followed without recursion.
    let (mut operands, mut pending) = (BTreeSet::new(), vec![expression]);
    while let Some(next) = pending.pop() {
        if let Expression::Logical(logical) = next
            && let ("&&", LogicalExpression::And(left, right))
            | ("||", LogicalExpression::Or(left, right)) = (operator, &**logical)
        {
            pending.extend([left, right]);
        } else {
            operands.insert(normal_expression(next));
        }
    }
    format!("({})", Vec::from_iter(operands).join(operator))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::ConditionsKey;
    use crate::router::tests::route;

    /// Each case is the name of a field, and two values of it.
    fn compare(cases: &Value, are_same: bool) {
        for case in cases.as_array().unwrap() {
            let field = case[0].as_str().unwrap();
            let [one, other] = [&case[1], &case[2]]
                .map(|value| ConditionsKey::of(&route("r", json!({field: value}))));
            assert_eq!(one == other, are_same, "{case}");
        }
    }

    #[test]
    fn the_way_of_writing_conditions_does_not_matter() {
        let cases = json!([
            ["methods", ["GET", "POST"], ["POST", "GET"]],
            ["methods", [], null],
            ["protocols", ["http", "https"], ["https", "http"]],
            ["paths", ["/a", "/b", "/a"], ["/b", "/a"]],
            ["hosts", ["a.test", "*.b.test"], ["*.B.test", "a.test."]],
            ["snis", ["a.test", "b.test"], ["B.test", "a.test"]],
            ["listeners", ["a", "b"], ["b", "a"]],
            ["headers", {"X-A": ["a", "B"], "b": ["1"]}, {"x_a": ["b", "A"], "b": ["1"]}],
            ["sources", [{"ip": "::1"}, {"port": 1}], [{"port": 1}, {"ip": "0::1"}]],
            ["regex_priority", 5, null],
            [
                "expression",
                r#"http.host == "A.test" && http.path ^= "/" && net.dst.port == 1"#,
                r#"net.dst.port==1 && (http.path^="/" && http.host=="a.test")"#
            ],
        ]);
        compare(&cases, true);
    }

    #[test]
    fn conditions_that_match_other_traffic_differ() {
        let cases = json!([
            ["methods", ["GET"], null],
            ["protocols", ["http", "https"], ["https"]],
            ["paths", ["/a"], ["/A"]],
            ["hosts", ["a.test"], ["a.test:80"]],
            ["headers", {"a": ["~*\\d"]}, {"a": ["~*\\D"]}],
            ["destinations", [{"port": 1}], [{"port": 2}]],
            ["expression", r#"http.path ~ "a""#, r#"http.path ~ "b""#],
            ["expression", "net.dst.port == 1", "!(net.dst.port == 1)"],
            [
                "expression",
                "net.src.port == 1 && net.dst.port == 1",
                "net.src.port == 1 || net.dst.port == 1"
            ],
        ]);
        compare(&cases, false);
    }
}
