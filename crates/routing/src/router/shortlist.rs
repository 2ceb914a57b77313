//! Narrows down a long list of routes with the same host and path prefix to those that may match.
//!
//! Each route is filed under the rarest thing that it requires: a text in the path, or the value of
//! a header. A request then only tries the routes that are filed under something it has.

use std::cmp::Reverse;
use std::ops::Range;

use ahash::AHashMap;
use aho_corasick::{AhoCorasick, AhoCorasickKind};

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

#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Feature {
    PathText(Box<str>),
    /// The whole value of some header, in lower case.
    HeaderValue(Box<[u8]>),
}

impl Default for Requirement {
    fn default() -> Self {
        Self::All(Box::default())
    }
}

impl Requirement {
    pub fn path_texts(texts: &[Box<str>]) -> Self {
        let features = texts.iter().cloned().map(Feature::PathText);
        Self::All(features.map(Self::Feature).collect())
    }

    pub fn header_value(value: &str) -> Self {
        let lower = value.as_bytes().to_ascii_lowercase();
        Self::Feature(Feature::HeaderValue(lower.into()))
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

struct FeatureIndex {
    texts: AhoCorasick,
    /// By the number of a text.
    by_text: Vec<Vec<usize>>,
    by_value: AHashMap<Box<[u8]>, Vec<usize>>,
    longest_value: usize,
    /// The routes that may match any request.
    others: Vec<usize>,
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
        match &self.index {
            None => Candidates {
                all: 0..self.length,
                found: Vec::new(),
                others: &[],
            },
            Some(index) => Candidates {
                all: 0..0,
                found: index.find(query),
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

        let (mut texts, mut by_text, mut by_value) = (Vec::new(), Vec::new(), AHashMap::new());
        for (feature, positions) in filed {
            match feature {
                Feature::PathText(text) => {
                    texts.push(text.as_bytes());
                    by_text.push(positions);
                }
                Feature::HeaderValue(value) => drop(by_value.insert(value.clone(), positions)),
            }
        }

        // Each change of a route builds this again, which is quickest without a DFA.
        let mut builder = AhoCorasick::builder();
        builder.kind(Some(AhoCorasickKind::ContiguousNFA));
        Some(Self {
            texts: builder.prefilter(false).build(texts).ok()?,
            by_text,
            longest_value: by_value.keys().map(|it| it.len()).max().unwrap_or(0),
            by_value,
            others,
        })
    }

    /// The routes that are filed under something that a request has, in descending order.
    fn find(&self, query: &RouterInput<'_>) -> Vec<usize> {
        let mut lists = Vec::<&[usize]>::new();
        if !self.by_text.is_empty() {
            let texts = self.texts.find_overlapping_iter(query.path);
            lists.extend(texts.map(|text| &*self.by_text[text.pattern().as_usize()]));
        }
        if !self.by_value.is_empty() {
            let mut lower = Vec::with_capacity(self.longest_value);
            for (_, value) in query.headers.iter() {
                if value.len() <= self.longest_value {
                    lower.clear();
                    lower.extend(value.iter().map(u8::to_ascii_lowercase));
                    lists.extend(self.by_value.get(&*lower).map(Vec::as_slice));
                }
            }
        }

        // A request can have the same feature thousands of times.
        lists.sort_unstable_by_key(|list| list.as_ptr());
        lists.dedup_by_key(|list| list.as_ptr());

        let mut found = lists.concat();
        found.sort_unstable_by_key(|at| Reverse(*at));
        found.dedup();
        found
    }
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
