//! The conditions of a route, and its priority.

use std::sync::{Arc, OnceLock};

use troop_http::host;
use troop_model::Route;
use troop_model::captures::Captures;
use troop_model::route_regex::{RequiredTexts, RouteRegex};

use crate::router::comparison::Mismatch;
use crate::router::pattern::{HeaderPattern, HostPattern, RouteHost};
use crate::router::route_list::ListedRoute;
use crate::router::shortlist::{RequestPart, Requirement};
use crate::router::{RouterFlavor, RouterInput};

/// A route, with the paths of one kind and length. Other paths of the same route are separate
/// entries. They share what does not depend on the path, as header patterns may be large.
pub struct IndexedRoute {
    /// Number of the route.
    pub route_index: usize,
    pub priority: RoutePriority,
    pub hosts: Arc<[RouteHost]>,
    pub paths: Paths,
    methods: Arc<[String]>,
    headers: Arc<[(String, Vec<HeaderPattern>)]>,
    snis: Arc<[HostPattern]>,
    created_at: i64,
    id: uuid::Uuid,
}

/// The route's conditions except for the path.
struct RouteConditions<'a> {
    route_index: usize,
    route: &'a Route,
    flavor: RouterFlavor,
    hosts: Arc<[RouteHost]>,
    methods: Arc<[String]>,
    headers: Arc<[(String, Vec<HeaderPattern>)]>,
    snis: Arc<[HostPattern]>,
}

/// The paths of an entry.
pub enum Paths {
    Any,
    /// Prefixes with the same length.
    Plain(Vec<Box<str>>),
    Patterns(Vec<PathPattern>),
}

/// A regular expression for paths, anchored at the start. It is only compiled when a path may
/// match, as compiling thousands of them would take gigabytes of memory, and seconds at each start.
pub struct PathPattern {
    /// A literal prefix of all matches.
    literal: String,
    /// Other texts that all matches contain, if ASCII case is ignored.
    texts: Box<[Box<str>]>,
    source: String,
    for_ascii: OnceLock<Option<RouteRegex>>,
    compiled: OnceLock<Option<RouteRegex>>,
}

impl PathPattern {
    fn new(source: &str) -> Self {
        let texts = RequiredTexts::of(source);
        Self {
            literal: texts.prefix,
            texts: texts.others.into(),
            source: source.to_owned(),
            for_ascii: OnceLock::new(),
            compiled: OnceLock::new(),
        }
    }

    /// The compiled expression for this path, unless that lacks one of its literal texts.
    fn of(&self, path: &str) -> Option<&RouteRegex> {
        if !path.starts_with(self.literal.as_str()) {
            return None;
        }

        // Once the expression is compiled, it is as quick to notice a missing text.
        let has_texts = || self.texts.iter().all(|text| contains(path, text));
        if path.is_ascii() && (self.for_ascii.get().is_some() || has_texts()) {
            let compile = || RouteRegex::of_ascii_path(&self.source);
            if let Some(regex) = self.for_ascii.get_or_init(compile) {
                return Some(regex);
            }
        }

        if !has_texts() {
            return None;
        }
        self.compiled.get_or_init(|| self.compile()).as_ref()
    }

    fn compile(&self) -> Option<RouteRegex> {
        let compiled = RouteRegex::of_path(&self.source);
        if compiled.is_none() {
            tracing::error!(
                path = self.source,
                "invalid regular expression in a path; it never matches"
            );
        }
        compiled
    }

    /// An undecided search counts as a match without captures, for which there is no route.
    /// Otherwise, a client could get past this route to one with fewer plugins.
    fn matches(&self, path: &str) -> bool {
        let decided = self
            .of(path)
            .map_or(Some(false), |regex| regex.is_match(path));
        if decided.is_none() {
            tracing::warn!(
                pattern = self.source,
                "a regular expression in a path took too many steps; simplify it"
            );
        }
        decided != Some(false)
    }
}

/// Whether a path contains a text, if ASCII case is ignored. The text must not be empty.
fn contains(path: &str, text: &str) -> bool {
    let mut parts = path.as_bytes().windows(text.len());
    parts.any(|part| part.eq_ignore_ascii_case(text.as_bytes()))
}

/// Greater values have precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoutePriority([u64; 2]);

/// The lowest bit of each part of a priority, and what is said about a route whose part is less.
const DISADVANTAGES: [(u32, &str); 7] = [
    (111, "has fewer kinds of conditions"),
    (106, "has less important kinds of conditions"),
    (105, "has no exact host"),
    (97, "has fewer headers"),
    (96, "its path isn't a regular expression"),
    (32, "has a lower regex_priority"),
    (0, "has a shorter path"),
];

impl RoutePriority {
    /// Why a route with this priority comes after one with the priority `selected`, unless
    /// both are equal.
    fn disadvantage(self, selected: Self) -> Option<&'static str> {
        let [own, selected] =
            [self, selected].map(|Self([high, low])| u128::from(high) << 64 | u128::from(low));
        DISADVANTAGES
            .iter()
            .find(|(bit, _)| own >> bit != selected >> bit)
            .map(|(_, why)| *why)
    }
}

/// The parts of a priority, in descending order of importance.
struct PriorityParts {
    kinds: usize,
    /// Number of conditions; 0 except with the traditional router.
    category: u8,
    plain_hosts: bool,
    headers: usize,
    regex: bool,
    regex_priority: i64,
    length: usize,
}

impl From<PriorityParts> for RoutePriority {
    fn from(parts: PriorityParts) -> Self {
        let PriorityParts {
            kinds,
            category,
            plain_hosts,
            headers,
            regex,
            regex_priority,
            length,
        } = parts;
        let above_zero = regex_priority.cast_unsigned() ^ 1 << 63;
        let bits = (kinds as u128) << 111
            | u128::from(category) << 106
            | u128::from(plain_hosts) << 105
            | (headers.min(255) as u128) << 97
            | u128::from(regex) << 96
            | u128::from(above_zero) << 32
            | u128::from(u32::try_from(length).unwrap_or(u32::MAX));
        Self([(bits >> 64) as u64, bits as u64])
    }
}

/// Adds the entries of a route.
pub fn expand(
    route_index: usize,
    route: &Route,
    flavor: RouterFlavor,
    entries: &mut Vec<IndexedRoute>,
) {
    let paths = route.paths.as_deref().unwrap_or_default();
    let mut plain: Vec<&String> = paths.iter().filter(|p| !p.starts_with('~')).collect();
    let patterns: Vec<PathPattern> = paths
        .iter()
        .filter_map(|p| p.strip_prefix('~'))
        .map(PathPattern::new)
        .collect();
    let regex_priority = route.regex_priority.unwrap_or(0);
    let conditions = RouteConditions::of(route_index, route, flavor);
    if paths.is_empty() {
        return entries.push(conditions.entry(Paths::Any, false, 0, 0));
    }
    if !patterns.is_empty() {
        let length = if flavor == RouterFlavor::Traditional {
            plain.iter().map(|p| p.len()).max().unwrap_or(0)
        } else {
            0
        };
        entries.push(conditions.entry(Paths::Patterns(patterns), true, regex_priority, length));
    }
    plain.sort_by_key(|p| p.len());
    for same in plain.chunk_by(|a, b| a.len() == b.len()) {
        let prefixes = same.iter().map(|p| p.as_str().into()).collect();
        entries.push(conditions.entry(Paths::Plain(prefixes), false, 0, same[0].len()));
    }
}

impl<'a> RouteConditions<'a> {
    fn of(route_index: usize, route: &'a Route, flavor: RouterFlavor) -> Self {
        let hosts = route.hosts.iter().flatten();
        let methods = route.methods.iter().flat_map(|methods| methods.iter());
        let headers = route.headers.iter().flatten().map(|(name, wanted)| {
            let wanted = wanted
                .iter()
                .filter_map(|value| HeaderPattern::parse(value));
            (name.clone(), Vec::from_iter(wanted))
        });
        let snis = route.snis.iter().flat_map(|snis| snis.iter());
        Self {
            route_index,
            route,
            flavor,
            hosts: shared(hosts.map(|host| RouteHost::parse(host))),
            methods: shared(methods.cloned()),
            headers: shared(headers),
            snis: shared(snis.map(|sni| HostPattern::parse(sni))),
        }
    }

    fn entry(&self, paths: Paths, regex: bool, regex_priority: i64, length: usize) -> IndexedRoute {
        let Self {
            route_index,
            route,
            flavor,
            hosts,
            methods,
            headers,
            snis,
        } = self;
        let present = [
            !hosts.is_empty(),
            !headers.is_empty(),
            !matches!(paths, Paths::Any),
            !methods.is_empty(),
            !snis.is_empty(),
        ];
        let category = present
            .iter()
            .fold(0, |bits, kind| bits << 1 | u8::from(*kind));
        let priority = RoutePriority::from(PriorityParts {
            kinds: present.iter().filter(|kind| **kind).count(),
            category: if *flavor == RouterFlavor::Traditional {
                category
            } else {
                0
            },
            plain_hosts: !hosts.is_empty() && hosts.iter().all(RouteHost::is_plain),
            headers: headers.len(),
            regex,
            regex_priority,
            length,
        });
        IndexedRoute {
            route_index: *route_index,
            priority,
            hosts: Arc::clone(hosts),
            paths,
            methods: Arc::clone(methods),
            headers: Arc::clone(headers),
            snis: Arc::clone(snis),
            created_at: route.created_at,
            id: route.id,
        }
    }
}

/// Whether a value can match both lists. An empty list matches all values.
fn intersect<T>(one: &[T], other: &[T], overlap: impl Fn(&T, &T) -> bool) -> bool {
    one.is_empty() || other.is_empty() || one.iter().any(|a| other.iter().any(|b| overlap(a, b)))
}

impl IndexedRoute {
    /// Prefixes of all paths that can match.
    pub fn prefixes(&self) -> impl Iterator<Item = &str> {
        let (plain, patterns): (&[Box<str>], &[PathPattern]) = match &self.paths {
            Paths::Any => (&[], &[]),
            Paths::Plain(prefixes) => (prefixes, &[]),
            Paths::Patterns(patterns) => (&[], patterns),
        };
        let any = matches!(self.paths, Paths::Any).then_some("");
        any.into_iter()
            .chain(plain.iter().map(|p| &**p))
            .chain(patterns.iter().map(|pattern| pattern.literal.as_str()))
    }

    /// Why this entry comes after `selected` in [`ListedRoute::order`].
    pub fn disadvantage(&self, selected: &Self) -> &'static str {
        match self.priority.disadvantage(selected.priority) {
            Some(why) => why,
            None if self.created_at > selected.created_at => "was created later",
            None => "was created in the same second and has a higher ID",
        }
    }

    /// Whether both entries may match a request whose path they both match. A request that repeats
    /// a header with different values doesn't count, as its client can choose either route anyway.
    pub fn shares_requests(&self, other: &Self) -> bool {
        let share_headers = self.headers.iter().all(|(name, own)| {
            let mut others = other.headers.iter();
            others.all(|(other_name, values)| {
                !same_name(name.as_bytes(), other_name.as_bytes())
                    || intersect(own, values, HeaderPattern::overlaps)
            })
        });
        share_headers
            && intersect(&self.methods, &other.methods, String::eq)
            && intersect(&self.hosts, &other.hosts, |a, b| a.name.overlaps(&b.name))
    }

    /// Whether the entry matches a request whose path is known to match.
    pub fn matches(&self, query: &RouterInput<'_>, host: &str) -> bool {
        (self.methods.is_empty() || self.methods.iter().any(|m| m == query.method))
            && self.matches_host(query, host)
            && self.headers.iter().all(|(name, wanted)| {
                query.headers.iter().any(|(n, value)| {
                    same_name(n, name.as_bytes()) && wanted.iter().any(|w| w.matches(value))
                })
            })
            && (self.snis.is_empty() || !query.tls || self.matches_sni(query))
    }

    /// The conditions that a request doesn't match, except for the path.
    pub fn mismatches(&self, query: &RouterInput<'_>, host: &str) -> Vec<Mismatch> {
        let mut found = Vec::new();
        if !self.matches_host(query, host) {
            found.push(Mismatch::Host);
        }
        if !self.methods.is_empty() && !self.methods.iter().any(|m| m == query.method) {
            found.push(Mismatch::Method);
        }
        for (name, wanted) in self.headers.iter() {
            let mut sent = query
                .headers
                .iter()
                .filter(|(sent, _)| same_name(sent, name.as_bytes()))
                .peekable();
            if sent.peek().is_none() {
                found.push(Mismatch::MissingHeader(name.clone()));
            } else if !sent.any(|(_, value)| wanted.iter().any(|w| w.matches(value))) {
                found.push(Mismatch::HeaderValue(name.clone()));
            }
        }
        if !self.snis.is_empty() && query.tls && !self.matches_sni(query) {
            found.push(Mismatch::ServerName);
        }
        found
    }

    fn matches_host(&self, query: &RouterInput<'_>, host: &str) -> bool {
        self.hosts.is_empty()
            || self.hosts.iter().any(|wanted| {
                wanted.name.matches(host)
                    && wanted.port.is_none_or(|port| {
                        port == host::split_port(query.host())
                            .1
                            .unwrap_or(query.destination.1)
                    })
            })
    }

    fn matches_sni(&self, query: &RouterInput<'_>) -> bool {
        query.sni.is_some_and(|sni| {
            let sni = sni.trim_end_matches('.').to_ascii_lowercase();
            self.snis.iter().any(|name| name.matches(&sni))
        })
    }

    /// Whether the path of a request with a matching prefix matches.
    pub fn matches_path(&self, path: &str) -> bool {
        match &self.paths {
            Paths::Any | Paths::Plain(_) => true,
            Paths::Patterns(patterns) => patterns.iter().any(|pattern| pattern.matches(path)),
        }
    }

    /// Whether host and path prefix are the only conditions.
    pub fn matches_all(&self) -> bool {
        let asks = [
            self.methods.is_empty(),
            self.headers.is_empty(),
            self.snis.is_empty(),
            self.hosts.iter().all(|h| h.port.is_none()),
        ];
        asks.into_iter().all(|none| none) && !matches!(self.paths, Paths::Patterns(_))
    }

    /// Length and captures of the regular expression's match. `None` for other entries.
    pub fn captures(&self, path: &str) -> Option<(usize, Captures)> {
        match &self.paths {
            Paths::Any | Paths::Plain(_) => None,
            Paths::Patterns(patterns) => patterns.iter().find_map(|pattern| {
                let captures = pattern.of(path)?.captures(path)?;
                Some((captures.whole.as_ref()?.len(), captures))
            }),
        }
    }
}

impl ListedRoute for IndexedRoute {
    /// What matching requests have besides one of the prefixes.
    fn requirement(&self) -> Requirement {
        let headers = self.headers.iter().map(|(name, wanted)| {
            let part = RequestPart::header(name);
            let each = wanted.iter().map(|value| match value {
                HeaderPattern::Exact(value) => Requirement::texts(&part, &[value]),
                HeaderPattern::Pattern(regex) => Requirement::texts(&part, &regex.required_texts()),
            });
            Requirement::Any(each.collect())
        });

        let path = match &self.paths {
            Paths::Any | Paths::Plain(_) => None,
            Paths::Patterns(patterns) => {
                let texts = patterns.iter().map(|pattern| &*pattern.texts);
                let each = texts.map(|texts| Requirement::texts(&RequestPart::Path, texts));
                Some(Requirement::Any(each.collect()))
            }
        };
        Requirement::All(headers.chain(path).collect())
    }

    /// Compares the precedence of two entries: by priority, then the older route.
    fn order(&self, other: &Self) -> std::cmp::Ordering {
        other
            .priority
            .cmp(&self.priority)
            .then_with(|| (self.created_at, self.id).cmp(&(other.created_at, other.id)))
    }
}

/// Collects conditions. Most lists are empty, and the default one needs no memory of its own.
fn shared<T>(conditions: impl Iterator<Item = T>) -> Arc<[T]> {
    let all: Arc<[T]> = conditions.collect();
    if all.is_empty() { Arc::default() } else { all }
}

/// Compares header names: ignores case, and `-` equals `_`.
fn same_name(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len()
        && a.iter().zip(b).all(|(a, b)| {
            a.eq_ignore_ascii_case(b) || matches!((a, b), (b'-', b'_') | (b'_', b'-'))
        })
}
