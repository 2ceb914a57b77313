//! Narrows down a long list of routes with the same host and path prefix to those that may match.
//!
//! Each route is filed under the rarest text that it requires in the path, the host, the query or a
//! header. A request then only tries the routes that are filed under a text that it has. A list of
//! regular expressions is narrowed down in the same way.

use std::cmp::Reverse;
use std::ops::Range;

use ahash::AHashMap;
use aho_corasick::{AhoCorasick, AhoCorasickKind};
use troop_http::{host, query};

use crate::router::RouterInput;

/// Up to this many routes are quicker to try one by one.
const MAX_SHORT_LIST: usize = 8;

/// What all requests have that match a route. It needn't be all that the route requires.
#[derive(Clone)]
pub enum Requirement {
    Feature(Feature),
    /// Without members, this says nothing.
    All(Box<[Self]>),
    Any(Box<[Self]>),
}

/// A text that a part of a request contains, if ASCII case is ignored.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Feature {
    part: RequestPart,
    /// It is in lower case, and not empty.
    text: Box<str>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub enum RequestPart {
    Path,
    /// The normalized name, without a port.
    Host,
    /// The decoded value of any parameter.
    Query,
    /// The value of a header. [`RequestPart::header`] normalizes its name.
    Header(Box<[u8]>),
}

impl RequestPart {
    pub fn header(name: &str) -> Self {
        Self::Header(normalized_name(name.as_bytes()).collect())
    }
}

/// Routes ignore the case of a header's name, and `-` equals `_`.
fn normalized_name(name: &[u8]) -> impl Iterator<Item = u8> {
    name.iter().map(|byte| match byte {
        b'-' => b'_',
        _ => byte.to_ascii_lowercase(),
    })
}

impl Default for Requirement {
    fn default() -> Self {
        Self::All(Box::default())
    }
}

impl Requirement {
    /// Requires all of these texts. Those that aren't ASCII are skipped, as they may stand for
    /// other bytes: invalid UTF-8 is replaced, and `\xC3` in a regex can be a byte.
    pub fn texts<T: AsRef<str>>(part: &RequestPart, texts: &[T]) -> Self {
        let texts = texts.iter().map(|text| text.as_ref());
        let usable = texts.filter(|text| !text.is_empty() && text.is_ascii());
        let features = usable.map(|text| Feature {
            part: part.clone(),
            text: text.to_ascii_lowercase().into(),
        });
        Self::All(features.map(Self::Feature).collect())
    }

    pub fn says_nothing(&self) -> bool {
        matches!(self, Self::All(members) if members.is_empty())
    }

    fn count<'a>(&'a self, counts: &mut AHashMap<&'a Feature, usize>) {
        match self {
            Self::Feature(feature) => *counts.entry(feature).or_default() += 1,
            Self::All(members) | Self::Any(members) => {
                members.iter().for_each(|member| member.count(counts));
            }
        }
    }

    /// The features of which each matching request has one, and that the fewest routes share.
    fn rarest(&self, counts: &AHashMap<&Feature, usize>) -> Option<Vec<&Feature>> {
        match self {
            Self::Feature(feature) => Some(vec![feature]),
            Self::All(members) => (members.iter())
                .filter_map(|member| member.rarest(counts))
                .min_by_key(|features| features.iter().map(|it| counts[it]).sum::<usize>()),
            Self::Any(members) => {
                let each = members.iter().map(|member| member.rarest(counts));
                Some(each.collect::<Option<Vec<_>>>()?.concat())
            }
        }
    }
}

/// Knows the routes of a list by their positions in it.
#[derive(Default)]
pub struct Shortlist {
    length: usize,
    index: Option<Box<FeatureIndex>>,
}

#[derive(Default)]
struct FeatureIndex {
    path: Option<TextIndex>,
    host: Option<TextIndex>,
    query: Option<TextIndex>,
    /// By their normalized names.
    headers: AHashMap<Box<[u8]>, TextIndex>,
    /// The routes that may match any request.
    others: Vec<usize>,
}

/// The routes that are filed under the texts in one part of a request.
struct TextIndex {
    texts: AhoCorasick,
    /// By the number of a text.
    routes: Vec<Vec<usize>>,
}

impl Shortlist {
    pub fn of<T>(routes: &[T], requirement: impl Fn(&T) -> Requirement) -> Self {
        let index = (routes.len() > MAX_SHORT_LIST)
            .then(|| FeatureIndex::of(&Vec::from_iter(routes.iter().map(requirement))));
        Self {
            length: routes.len(),
            index: index.flatten().map(Box::new),
        }
    }

    /// The positions of the routes that may match, in ascending order.
    #[inline]
    pub fn candidates(&self, query: &RouterInput<'_>) -> Candidates<'_> {
        self.narrowed(|index| index.lists_for(query))
    }

    /// The same for a list that only has requirements of [`RequestPart::Path`].
    pub fn candidates_for_path(&self, path: &str) -> Candidates<'_> {
        self.narrowed(|index| {
            let texts = index.path.iter();
            texts.flat_map(|it| it.lists_for(path.as_bytes())).collect()
        })
    }

    /// `lists` returns the routes under each text that was found.
    #[inline]
    fn narrowed<'a>(
        &'a self,
        lists: impl FnOnce(&'a FeatureIndex) -> Vec<&'a [usize]>,
    ) -> Candidates<'a> {
        match &self.index {
            None => Candidates {
                all: 0..self.length,
                found: Vec::new(),
                others: &[],
            },
            Some(index) => Candidates {
                all: 0..0,
                found: merged(lists(index)),
                others: &index.others,
            },
        }
    }
}

impl FeatureIndex {
    /// `None` if nothing tells these routes apart.
    fn of(requirements: &[Requirement]) -> Option<Self> {
        let mut counts = AHashMap::new();
        requirements.iter().for_each(|it| it.count(&mut counts));

        let (mut filed, mut others) = (AHashMap::<&Feature, Vec<usize>>::new(), Vec::new());
        for (at, requirement) in requirements.iter().enumerate() {
            match requirement.rarest(&counts) {
                Some(features) => {
                    (features.into_iter()).for_each(|it| filed.entry(it).or_default().push(at));
                }
                None => others.push(at),
            }
        }
        if filed.is_empty() {
            return None;
        }

        let mut by_part = AHashMap::<&RequestPart, (Vec<&str>, Vec<Vec<usize>>)>::new();
        for (feature, positions) in filed {
            let (texts, routes) = by_part.entry(&feature.part).or_default();
            texts.push(&feature.text);
            routes.push(positions);
        }

        let mut index = Self {
            others,
            ..Self::default()
        };
        for (part, (texts, routes)) in by_part {
            let texts = TextIndex::new(&texts, routes)?;
            match part {
                RequestPart::Path => index.path = Some(texts),
                RequestPart::Host => index.host = Some(texts),
                RequestPart::Query => index.query = Some(texts),
                RequestPart::Header(name) => drop(index.headers.insert(name.clone(), texts)),
            }
        }
        Some(index)
    }

    /// The routes under each text that a request has.
    fn lists_for(&self, request: &RouterInput<'_>) -> Vec<&[usize]> {
        let mut lists = Vec::new();
        if let Some(index) = &self.path {
            lists.extend(index.lists_for(request.path.as_bytes()));
        }
        if let Some(index) = &self.host {
            let (name, _) = host::parts(request.host());
            lists.extend(index.lists_for(name.as_bytes()));
        }

        if let Some(index) = &self.query {
            let arguments = query::arguments(request.query.unwrap_or_default());
            for value in arguments.filter_map(|argument| argument.value) {
                lists.extend(index.lists_for(value.as_bytes()));
            }
        }

        if !self.headers.is_empty() {
            let mut normalized = Vec::new();
            for (name, value) in request.headers.iter() {
                normalized.clear();
                normalized.extend(normalized_name(name));
                if let Some(index) = self.headers.get(&*normalized) {
                    lists.extend(index.lists_for(value));
                }
            }
        }
        lists
    }
}

impl TextIndex {
    fn new(texts: &[&str], routes: Vec<Vec<usize>>) -> Option<Self> {
        // Changes of routes build this again, which is quickest without a DFA.
        let texts = AhoCorasick::builder()
            .kind(Some(AhoCorasickKind::ContiguousNFA))
            .ascii_case_insensitive(true)
            .prefilter(false)
            .build(texts)
            .ok()?;
        Some(Self { texts, routes })
    }

    /// The routes under each text that `value` contains.
    fn lists_for<'a>(&'a self, value: &[u8]) -> impl Iterator<Item = &'a [usize]> {
        let found = self.texts.find_overlapping_iter(value);
        found.map(|text| self.routes[text.pattern().as_usize()].as_slice())
    }
}

/// The positions that are in any of the lists, in descending order.
fn merged(mut lists: Vec<&[usize]>) -> Vec<usize> {
    // A request can have the same feature thousands of times.
    lists.sort_unstable_by_key(|list| list.as_ptr());
    lists.dedup_by_key(|list| list.as_ptr());

    let mut found = lists.concat();
    found.sort_unstable_by_key(|at| Reverse(*at));
    found.dedup();
    found
}

pub struct Candidates<'a> {
    all: Range<usize>,
    /// In descending order.
    found: Vec<usize>,
    others: &'a [usize],
}

impl Iterator for Candidates<'_> {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        if let Some(at) = self.all.next() {
            return Some(at);
        }
        match self.others.split_first() {
            Some((at, rest)) if self.found.last().is_none_or(|found| at < found) => {
                self.others = rest;
                Some(*at)
            }
            _ => self.found.pop(),
        }
    }
}

#[cfg(test)]
mod tests;
