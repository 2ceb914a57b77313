//! Expression routes. They use Kong's own engine, with an index by path prefix.
//!
//! Expressions are evaluated one after the other. Those that require a certain path prefix
//! (`http.path ^= "/a" && ...`) are stored in the bucket of this prefix, so that a request only
//! evaluates the buckets for its path. Within a bucket, those that require certain hosts are only
//! evaluated for these, and a long list is narrowed down by the texts that they require.

use std::borrow::Cow;
use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, LazyLock};

use ahash::AHashMap;
use atc_router::ast::{BinaryOperator, Expression, LogicalExpression, Predicate, Type, Value};
use atc_router::context::{Context, Match as Found};
use atc_router::interpreter::Execute;
use atc_router::schema::Schema;
use atc_router::semantics::{FieldCounter, Validate};
use troop_base::flat_map::{FlatMap, Keyed};
use troop_http::{host, query};
use troop_model::Route;
use troop_model::captures::Captures;
use troop_model::route_regex::RequiredTexts;
use uuid::Uuid;

use crate::router::condition::{SimpleCondition, header_values};
use crate::router::route_list::{ListChange, ListedRoute, RouteList};
use crate::router::shortlist::{RequestPart, Requirement};
use crate::router::{RouteMatch, RouterInput};

/// The fields available in expressions.
pub(super) static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let mut schema = Schema::default();
    for name in [
        "net.protocol",
        "tls.sni",
        "http.method",
        "http.host",
        "http.path",
        "http.path.segments.*",
        "http.headers.*",
        "http.queries.*",
        "http.query_pairs",
    ] {
        schema.add_field(name, Type::String);
    }
    for name in ["net.src.port", "net.dst.port", "http.path.segments.len"] {
        schema.add_field(name, Type::Int);
    }
    for name in ["net.src.ip", "net.dst.ip"] {
        schema.add_field(name, Type::IpAddr);
    }
    schema
});

/// Compiles an expression, including its patterns, which may take long. Errors are those of the
/// engine.
pub fn compile(expression: &str) -> Result<Expression, String> {
    let compiled = atc_router::parser::parse(&with_lower_hosts(expression))
        .map_err(|error| error.to_string())?;
    compiled.validate(&SCHEMA)?;
    let mut fields = HashMap::new();
    compiled.add_to_counter(&mut fields);
    let bad_segment = fields
        .keys()
        .filter_map(|f| f.strip_prefix("http.path.segments."))
        .any(|s| segment_range(s).is_none() && s != "len");
    if bad_segment {
        Err("illformed http.path.segments.* field".to_owned())
    } else {
        Ok(compiled)
    }
}

/// The expressions of one configuration. Cheap to clone.
#[derive(Clone, Default)]
pub struct Expressions {
    /// By path prefix. Expressions without one have an empty prefix.
    buckets: FlatMap<Arc<ExpressionBucket>>,
    /// Lengths of the prefixes.
    lengths: Arc<[usize]>,
    /// Fields used by the expressions that need the engine.
    fields: Arc<[String]>,
}

struct ExpressionBucket {
    prefix: String,
    /// Those that require certain hosts.
    by_host: FlatMap<Arc<HostExpressions>>,
    others: Option<Arc<RouteList<RouteExpression>>>,
}

struct HostExpressions {
    host: Box<str>,
    list: RouteList<RouteExpression>,
}

/// An expression that is added (`true`) or removed.
type ExpressionEdit = (Arc<RouteExpression>, bool);

impl ExpressionBucket {
    /// The bucket after these edits, unless it is empty.
    fn edited(before: Option<&Self>, prefix: String, edits: &[ExpressionEdit]) -> Option<Self> {
        let mut changes = AHashMap::<Option<&str>, ListChange<'_, _>>::new();
        for (member, is_added) in edits {
            let hosts = member.hosts.iter().map(|host| Some(&**host));
            for host in hosts.chain(member.hosts.is_empty().then_some(None)) {
                let change = changes.entry(host).or_default();
                if *is_added {
                    change.add(member);
                } else {
                    change.remove(member);
                }
            }
        }

        let mut by_host = before.map_or_else(FlatMap::default, |bucket| bucket.by_host.clone());
        let mut others = before.and_then(|bucket| bucket.others.clone());
        for (host, change) in changes {
            let Some(host) = host else {
                others = RouteList::changed(others.as_deref(), change).map(Arc::new);
                continue;
            };
            let list = RouteList::changed(by_host.get(host).map(|known| &known.list), change);
            let name = host.into();
            match list {
                Some(list) => by_host.insert(host, Arc::new(HostExpressions { host: name, list })),
                None => by_host.remove(host),
            };
        }

        (others.is_some() || !by_host.is_empty()).then_some(Self {
            prefix,
            by_host,
            others,
        })
    }

    /// The members that may match a request for this host.
    fn lists(&self, host: &str) -> impl Iterator<Item = &RouteList<RouteExpression>> + use<'_> {
        let of_host = self.by_host.get(host).map(|known| &known.list);
        of_host.into_iter().chain(self.others.as_deref())
    }
}

impl Keyed<str> for HostExpressions {
    fn has_key(&self, host: &str) -> bool {
        *self.host == *host
    }
}

impl ListedRoute for RouteExpression {
    fn order(&self, other: &Self) -> Ordering {
        other.order.cmp(&self.order)
    }

    fn requirement(&self) -> Requirement {
        self.requirement.clone()
    }
}

/// The expression of a route.
struct RouteExpression {
    order: RouteOrder,
    route_index: usize,
    /// The hosts of which it requires one. Empty if it may match any.
    hosts: Box<[Box<str>]>,
    requirement: Requirement,
    condition: RouteCondition,
}

/// The greatest has precedence.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RouteOrder {
    priority: u64,
    /// On a listener, the older route wins a tie, and then the one whose name comes first. Other
    /// routes keep Kong's order.
    seniority: Option<Reverse<(i64, Box<str>)>>,
    id: Uuid,
}

impl RouteOrder {
    pub(super) fn of(route: &Route) -> Self {
        let seniority = route.listeners.as_ref().map(|_| {
            // Names are compared by their parts, so `shop.web` comes before `shop-2.web`.
            let name = route.name.as_ref().map(|name| name.replace('.', "\0"));
            Reverse((route.created_at, name.unwrap_or_default().into()))
        });
        Self {
            priority: route.priority,
            seniority,
            id: route.id,
        }
    }
}

enum RouteCondition {
    Simple(SimpleCondition),
    Engine(Box<Expression>),
}

/// Creates [`Expressions`]. Each expression is compiled once.
#[derive(Default)]
pub struct ExpressionsBuilder {
    /// The path prefix and the expression of each route.
    members: AHashMap<usize, (String, Arc<RouteExpression>)>,
    /// What has changed since the last result, by path prefix.
    edits: AHashMap<String, Vec<ExpressionEdit>>,
    /// Number of buckets for each prefix length.
    lengths: BTreeMap<usize, usize>,
    /// How often each field is used.
    fields: HashMap<String, usize>,
    made: Expressions,
}

impl ExpressionsBuilder {
    pub fn insert(
        &mut self,
        route_index: usize,
        route: &Route,
        expression: &str,
    ) -> Result<(), String> {
        let expression = compile(expression)?;
        let prefix = prefix(&expression).unwrap_or_default();
        let hosts = hosts(&expression).unwrap_or_default();
        let hosts = hosts.into_iter().map(Box::from).collect();
        let requirement = requirement(&expression);
        let condition = match SimpleCondition::of(&expression) {
            Some(simple) => RouteCondition::Simple(simple),
            None => {
                expression.add_to_counter(&mut self.fields);
                RouteCondition::Engine(Box::new(expression))
            }
        };

        let member = Arc::new(RouteExpression {
            order: RouteOrder::of(route),
            route_index,
            hosts,
            requirement,
            condition,
        });
        self.remove(route_index);
        let edits = self.edits.entry(prefix.clone()).or_default();
        edits.push((Arc::clone(&member), true));
        self.members.insert(route_index, (prefix, member));
        Ok(())
    }

    pub fn remove(&mut self, route_index: usize) {
        let Some((prefix, member)) = self.members.remove(&route_index) else {
            return;
        };
        if let RouteCondition::Engine(expression) = &member.condition {
            expression.remove_from_counter(&mut self.fields);
        }
        self.edits.entry(prefix).or_default().push((member, false));
    }

    /// The current expressions.
    pub fn made(&mut self) -> Expressions {
        if self.edits.is_empty() {
            return self.made.clone();
        }
        for (prefix, edits) in std::mem::take(&mut self.edits) {
            let buckets = &mut self.made.buckets;
            let before = buckets.get(&*prefix).map(|bucket| &**bucket);
            let bucket = ExpressionBucket::edited(before, prefix.clone(), &edits);

            let count = self.lengths.entry(prefix.len()).or_default();
            *count = *count + usize::from(bucket.is_some()) - usize::from(before.is_some());
            match bucket {
                Some(bucket) => buckets.insert(&*prefix, Arc::new(bucket)),
                None => buckets.remove(&*prefix),
            };
        }
        self.lengths.retain(|_, count| *count > 0);
        self.made.lengths = self.lengths.keys().copied().collect();
        self.made.fields = self.fields.keys().cloned().collect();
        self.made.clone()
    }
}

impl Keyed<str> for ExpressionBucket {
    fn has_key(&self, prefix: &str) -> bool {
        self.prefix == prefix
    }
}

/// The path prefix that the expression requires.
fn prefix(expression: &Expression) -> Option<String> {
    match expression {
        Expression::Predicate(p)
            if p.lhs.var_name == "http.path" && p.lhs.transformations.is_empty() =>
        {
            match (&p.op, &p.rhs) {
                (BinaryOperator::Equals | BinaryOperator::Prefix, Value::String(text)) => {
                    Some(text.clone())
                }
                _ => None,
            }
        }
        Expression::Predicate(_) => None,
        Expression::Logical(logical) => match logical.as_ref() {
            LogicalExpression::And(a, b) => match (prefix(a), prefix(b)) {
                (Some(a), Some(b)) => Some(if a.len() >= b.len() { a } else { b }),
                (a, b) => a.or(b),
            },
            LogicalExpression::Or(a, b) => {
                let (a, b) = (prefix(a)?, prefix(b)?);
                let common = a.chars().zip(b.chars()).take_while(|(a, b)| a == b);
                Some(common.map(|(character, _)| character).collect())
            }
            LogicalExpression::Not(_) => None,
        },
    }
}

/// The hosts of which the expression requires one.
fn hosts(expression: &Expression) -> Option<BTreeSet<&str>> {
    match expression {
        Expression::Predicate(p) => match (p.lhs.var_name.as_str(), &p.op, &p.rhs) {
            ("http.host", BinaryOperator::Equals, Value::String(host))
                if p.lhs.transformations.is_empty() =>
            {
                Some(BTreeSet::from([host.as_str()]))
            }
            _ => None,
        },
        Expression::Logical(logical) => match logical.as_ref() {
            LogicalExpression::And(a, b) => hosts(a).or_else(|| hosts(b)),
            LogicalExpression::Or(a, b) => {
                let mut either = hosts(a)?;
                either.extend(hosts(b)?);
                Some(either)
            }
            LogicalExpression::Not(_) => None,
        },
    }
}

/// The texts that matching requests have.
fn requirement(expression: &Expression) -> Requirement {
    let logical = match expression {
        Expression::Predicate(predicate) => return requirement_of_predicate(predicate),
        Expression::Logical(logical) => logical.as_ref(),
    };
    match logical {
        LogicalExpression::And(a, b) => match [a, b].map(requirement) {
            [known, other] | [other, known] if other.says_nothing() => known,
            both => Requirement::All(both.into()),
        },
        LogicalExpression::Or(a, b) => match [a, b].map(requirement) {
            either if either.iter().any(Requirement::says_nothing) => Requirement::default(),
            either => Requirement::Any(either.into()),
        },
        LogicalExpression::Not(_) => Requirement::default(),
    }
}

fn requirement_of_predicate(predicate: &Predicate) -> Requirement {
    let (is_lowered, _) = predicate.lhs.get_transformations();
    let Some(part) = request_part(&predicate.lhs.var_name).filter(|_| !is_lowered) else {
        return Requirement::default();
    };

    match (&predicate.op, &predicate.rhs) {
        (BinaryOperator::Regex, Value::Regex(regex)) => {
            Requirement::texts(&part, &RequiredTexts::of(regex.as_str()).into_list())
        }
        (
            BinaryOperator::Equals
            | BinaryOperator::Prefix
            | BinaryOperator::Postfix
            | BinaryOperator::Contains,
            Value::String(text),
        ) => Requirement::texts(&part, &[text]),
        _ => Requirement::default(),
    }
}

/// The part of a request that contains the values of a field.
fn request_part(field: &str) -> Option<RequestPart> {
    match field {
        "http.path" => Some(RequestPart::Path),
        "http.host" => Some(RequestPart::Host),
        _ if field.starts_with("http.queries.") => Some(RequestPart::Query),
        _ => field.strip_prefix("http.headers.").map(RequestPart::header),
    }
}

impl Expressions {
    /// The first matching expression.
    #[inline]
    pub fn find(&self, query: &RouterInput<'_>) -> Option<RouteMatch> {
        if self.buckets.is_empty() {
            return None;
        }
        self.find_best(query)
    }

    fn find_best(&self, query: &RouterInput<'_>) -> Option<RouteMatch> {
        let (host, _) = host::parts(query.host());
        let mut context = None;
        let (mut best, mut best_order) = (None, None);

        for bucket in self.buckets_of(query.path) {
            for members in bucket.lists(&host) {
                members.search(query, |member| {
                    if best_order > Some(&member.order) {
                        return true;
                    }
                    let Some(found) = self.evaluate(member, query, &host, &mut context) else {
                        return false;
                    };
                    (best, best_order) = (Some(found), Some(&member.order));
                    true
                });
            }
        }
        best
    }

    /// The numbers of all routes that match.
    pub fn matching(&self, query: &RouterInput<'_>) -> Vec<usize> {
        let (host, _) = host::parts(query.host());
        let (mut context, mut routes) = (None, Vec::new());
        let buckets = self.buckets_of(query.path);
        for members in buckets.flat_map(|bucket| bucket.lists(&host)) {
            members.search(query, |member| {
                let found = self.evaluate(member, query, &host, &mut context);
                routes.extend(found.map(|found| found.route_index));
                false
            });
        }
        routes
    }

    /// The longest prefixes come first, as their routes usually have precedence.
    fn buckets_of<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a Arc<ExpressionBucket>> {
        let lengths = self.lengths.iter().rev();
        lengths.filter_map(move |length| self.buckets.get(path.get(..*length)?))
    }

    /// `context` gets the request's fields when an expression first needs the engine.
    #[inline]
    fn evaluate(
        &self,
        member: &RouteExpression,
        query: &RouterInput<'_>,
        host: &str,
        context: &mut Option<Context<'static>>,
    ) -> Option<RouteMatch> {
        let (prefix, captures) = match &member.condition {
            RouteCondition::Simple(simple) => {
                let mut prefix = None;
                let is_match = simple.matches(query, host, &mut prefix);
                is_match.then(|| (prefix, Captures::default()))?
            }
            RouteCondition::Engine(expression) => self.run_engine(expression, query, context)?,
        };
        Some(RouteMatch {
            route_index: member.route_index,
            prefix,
            captures,
        })
    }

    /// If the expression matches, returns the length of the matched path, and the captures.
    #[inline(never)]
    fn run_engine(
        &self,
        expression: &Expression,
        query: &RouterInput<'_>,
        context: &mut Option<Context<'static>>,
    ) -> Option<(Option<usize>, Captures)> {
        let context = context.get_or_insert_with(|| {
            let mut context = Context::new(&SCHEMA);
            for field in self.fields.iter() {
                fill(&mut context, field, query);
            }
            context
        });

        let mut found = Found::new();
        if !expression.execute(context, &mut found) {
            return None;
        }
        let prefix = match found.matches.get("http.path") {
            Some(Value::String(text)) => Some(text.len()),
            _ => None,
        };
        Some((prefix, captures(found.captures.into_iter())))
    }
}

/// Converts the hosts in an expression to lower case, like those of requests. Does not fail if the
/// expression is invalid.
fn with_lower_hosts(expression: &str) -> String {
    let mut out = String::with_capacity(expression.len());
    let mut rest = expression;
    while let Some(quote) = rest.find('"') {
        let (before, text) = rest.split_at(quote);
        let (text, after) = text.split_at(literal_length(text, before.ends_with("r#")));
        // a string is compared with the last field before it
        let field = ["http.", "net.", "tls."]
            .iter()
            .filter_map(|start| before.rfind(start))
            .max()
            .map_or("", |at| &before[at..]);
        out.push_str(before);
        match field.strip_prefix("http.host") {
            Some(operator) if operator.contains('~') => {
                out.push_str("\"(?i)");
                out.push_str(&text[1..]);
            }
            Some(_) => out.push_str(&text.to_ascii_lowercase()),
            None => out.push_str(text),
        }
        rest = after;
    }
    out + rest
}

/// Length of a string literal, including quotes. A raw one has no escapes and ends with `"#`.
fn literal_length(text: &str, raw: bool) -> usize {
    let mut escaped = false;
    for (at, byte) in text.bytes().enumerate().skip(1) {
        match byte {
            b'"' if raw && text[at + 1..].starts_with('#') || !raw && !escaped => return at + 1,
            byte => escaped = byte == b'\\' && !escaped,
        }
    }
    text.len()
}

/// The engine returns numbered and named captures in one table.
fn captures(found: impl Iterator<Item = (String, String)>) -> Captures {
    let mut out = Captures::default();
    for (name, text) in found {
        match name.parse::<usize>() {
            Ok(0) => {}
            Ok(n) => {
                if out.numbered.len() < n {
                    out.numbered.resize(n, None);
                }
                out.numbered[n - 1] = Some(text);
            }
            Err(_) => out.named.push((name, text)),
        }
    }
    out
}

/// Adds the value of a field to the context, if the request has one.
pub(super) fn fill(context: &mut Context<'_>, field: &str, query: &RouterInput<'_>) {
    match field {
        "net.protocol" => put(context, field, query.scheme),
        "tls.sni" => {
            if let Some(sni) = query.sni {
                put(context, field, sni);
            }
        }
        "http.method" => put(context, field, query.method),
        "http.host" => put(context, field, &host::parts(query.host()).0),
        "http.path" => put(context, field, query.path),
        "http.query_pairs" => {
            for argument in query::arguments(query.query.unwrap_or_default()) {
                let value = argument.value.unwrap_or_default();
                put(context, field, &format!("{}={value}", argument.name));
            }
        }
        "net.src.ip" => context.add_value(field, Value::IpAddr(query.source.ip())),
        "net.dst.ip" => context.add_value(field, Value::IpAddr(query.destination.0)),
        "net.src.port" => context.add_value(field, Value::Int(query.source.port().into())),
        "net.dst.port" => context.add_value(field, Value::Int(query.destination.1.into())),
        _ => {
            if let Some(name) = field.strip_prefix("http.headers.") {
                for value in header_values(query, name) {
                    put(context, field, &String::from_utf8_lossy(value));
                }
            } else if let Some(name) = field.strip_prefix("http.queries.") {
                for value in query_values(query.query.unwrap_or_default(), name) {
                    put(context, field, &value);
                }
            } else if let Some(segment) = field.strip_prefix("http.path.segments.") {
                let segments: Vec<&str> = query.path.split('/').filter(|s| !s.is_empty()).collect();
                if segment == "len" {
                    context.add_value(
                        field,
                        Value::Int(i64::try_from(segments.len()).unwrap_or(i64::MAX)),
                    );
                } else if let Some(range) =
                    segment_range(segment).and_then(|(first, last)| segments.get(first..=last))
                {
                    put(context, field, &range.join("/"));
                }
            }
        }
    }
}

#[inline]
fn put(context: &mut Context<'_>, field: &str, value: &str) {
    context.add_value(field, Value::String(value.to_owned()));
}

/// Parses `1` or `0_2`: the first and last segment.
fn segment_range(text: &str) -> Option<(usize, usize)> {
    let (first, last) = text.split_once('_').unwrap_or((text, text));
    let range = (first.parse().ok()?, last.parse().ok()?);
    (range.0 <= range.1).then_some(range)
}

/// The decoded values of a query parameter; empty without `=`.
fn query_values<'a>(text: &'a str, name: &str) -> impl Iterator<Item = Cow<'a, str>> {
    query::arguments(text)
        .filter(move |argument| argument.name == name)
        .map(|argument| argument.value.unwrap_or_default())
}
