//! Finds the changes between two interfaces that can break a program.
//!
//! Items are matched by their public paths, so it doesn't matter where they are declared. A type
//! without a path is matched with the type that has its place in the same signature.

use std::collections::{BTreeSet, HashMap};
use std::fmt;

use crate::interface::{DROP, EXHAUSTIVE, Interface, Member, PublicItem, TYPE_KINDS, words};

/// A change that can keep a program from compiling.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Break {
    /// The released path of the item. For a type without one, this is where it was declared.
    pub item: String,
    pub kind: BreakKind,
}

/// A `label` names a member, such as `fn new`. `before` and `now` are its type or signature.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BreakKind {
    PathRemoved,
    /// The path leads to another kind of type, such as an enum in place of a struct.
    OtherKind,
    /// What was one type is now two.
    Split,
    NoLongerExhaustive,
    /// A type whose fields or variants are public has begun to implement `Drop`.
    DropAdded,
    Removed {
        label: String,
        before: String,
    },
    Changed {
        label: String,
        before: String,
        now: String,
    },
    /// A field, variant or required member was added to an exhaustive item.
    Added {
        label: String,
    },
}

impl fmt::Display for Break {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.item)?;
        match &self.kind {
            BreakKind::PathRemoved => write!(f, "the path is gone"),
            BreakKind::OtherKind => write!(f, "is another kind of item"),
            BreakKind::Split => write!(f, "is now two different types"),
            BreakKind::NoLongerExhaustive => write!(f, "is no longer exhaustive"),
            BreakKind::DropAdded => write!(f, "{DROP} is new"),
            BreakKind::Removed { label, .. } => write!(f, "{label} is gone"),
            BreakKind::Changed { label, .. } => write!(f, "{label} has changed"),
            BreakKind::Added { label } => write!(f, "{label} is new"),
        }
    }
}

impl Break {
    /// Says what to do about the break.
    pub fn advice(&self) -> String {
        match &self.kind {
            BreakKind::PathRemoved | BreakKind::OtherKind => {
                "Export the same kind of item at this path in src/. If it was \
                renamed, write `pub use NEW as OLD`. If Troop no longer needs it, keep it as \
                deprecated."
                    .to_owned()
            }
            BreakKind::Split => {
                "Use one type at all of its paths and in all signatures.".to_owned()
            }
            BreakKind::NoLongerExhaustive => {
                "A private field or #[non_exhaustive] breaks literals \
                and patterns. Put new state into a new type."
                    .to_owned()
            }
            BreakKind::DropAdded => {
                "Programs can't move fields out of a type that implements Drop. Implement it for \
                a new type instead."
                    .to_owned()
            }
            BreakKind::Removed { label, before } => format!(
                "released: {label}: {before}\nRestore it. If Troop no longer needs it, mark it as \
                 deprecated."
            ),
            BreakKind::Changed { before, now, .. } => format!(
                "released: {before}\nnow:      {now}\nKeep the released form, and give the new one \
                 a new name."
            ),
            BreakKind::Added { .. } => {
                "Programs can list all members of this item. Put a new field \
                or variant into a new type, and give a new member of a trait a default."
                    .to_owned()
            }
        }
    }
}

/// Lists what a program that was written for `released` can no longer do with `current`.
pub fn breaks(released: &Interface, current: &Interface) -> Vec<Break> {
    let mut comparison = Comparison {
        released_types: types_by_name(released),
        current_types: types_by_name(current),
        successors: HashMap::new(),
        waiting: Vec::new(),
        breaks: BTreeSet::new(),
    };

    let current_items = items_by_path(current);
    for item in &released.items {
        for path in &item.paths {
            let leads_to = |kind| current_items.contains_key(&(kind, path.as_str()));
            match current_items.get(&(item.kind.as_str(), path.as_str())) {
                Some(successor) => comparison.pair(item, successor),
                None if TYPE_KINDS.into_iter().any(leads_to) => {
                    comparison.report(path, BreakKind::OtherKind)
                }
                None => comparison.report(path, BreakKind::PathRemoved),
            }
        }
    }

    while let Some((before, now)) = comparison.waiting.pop() {
        comparison.find_lost_members(before, now);
        comparison.find_growth(before, now);
        comparison.find_new_drop(before, now);
    }
    comparison.breaks.into_iter().collect()
}

/// Lists the structs and enums that are new since a release, and could never grow once released.
pub fn new_exhaustive_types<'a>(released: &Interface, current: &'a Interface) -> Vec<&'a str> {
    let released_items = items_by_path(released);
    let mut found = Vec::new();
    for item in &current.items {
        let kind = item.kind.as_str();
        let is_released = |path: &String| released_items.contains_key(&(kind, path.as_str()));
        let is_new = !item.paths.is_empty() && !item.paths.iter().any(is_released);
        if is_new && kind != "trait" && item.has(EXHAUSTIVE) {
            found.push(item.name.as_str());
        }
    }
    found
}

/// The key includes the kind, as a module and a function can have the same path.
fn items_by_path(interface: &Interface) -> HashMap<(&str, &str), &PublicItem> {
    let mut items = HashMap::new();
    for item in &interface.items {
        for path in &item.paths {
            items.insert((item.kind.as_str(), path.as_str()), item);
        }
    }
    items
}

fn types_by_name(interface: &Interface) -> HashMap<&str, &PublicItem> {
    let types = interface.items.iter().filter(|item| item.is_type());
    types.map(|item| (item.name.as_str(), item)).collect()
}

/// A released item, and the current one that has taken its place.
type Pair<'a> = (&'a PublicItem, &'a PublicItem);

struct Comparison<'a> {
    released_types: HashMap<&'a str, &'a PublicItem>,
    current_types: HashMap<&'a str, &'a PublicItem>,
    /// The current name of each released type that was paired.
    successors: HashMap<&'a str, &'a str>,
    /// The pairs whose members still have to be compared.
    waiting: Vec<Pair<'a>>,
    breaks: BTreeSet<Break>,
}

impl<'a> Comparison<'a> {
    fn report(&mut self, item: &str, kind: BreakKind) {
        self.breaks.insert(Break {
            item: item.to_owned(),
            kind,
        });
    }

    fn pair(&mut self, before: &'a PublicItem, now: &'a PublicItem) {
        if before.is_type() {
            if let Some(successor) = self.successors.get(before.name.as_str()) {
                if *successor != now.name {
                    self.report(&before.name, BreakKind::Split);
                }
                return;
            }
            self.successors.insert(&before.name, &now.name);
        }
        self.waiting.push((before, now));
    }

    fn find_lost_members(&mut self, before: &PublicItem, now: &PublicItem) {
        // A required member of a trait may get a default, and a type may stop implementing `Drop`.
        for member in before
            .members
            .iter()
            .filter(|member| !member.label.starts_with("required ") && member.label != DROP)
        {
            let namesakes =
                Vec::from_iter(now.members.iter().filter(|new| new.label == member.label));
            let matches = namesakes
                .iter()
                .filter_map(|new| self.match_shapes(member, new));

            // Several `impl From` can match if their types have no path. Their names then decide.
            match matches.min_by_key(|pairs| pairs.iter().filter(|pair| is_renamed(pair)).count()) {
                Some(pairs) => pairs
                    .into_iter()
                    .for_each(|(before, now)| self.pair(before, now)),
                None => self.report(&before.name, loss(member, &namesakes)),
            }
        }
    }

    /// Returns `None` if two members differ. Otherwise, returns the released types without a path
    /// that they mention, each with the type that is in its place now.
    fn match_shapes(&self, before: &Member, now: &Member) -> Option<Vec<Pair<'a>>> {
        let (old_words, new_words) = (words(&before.shape), words(&now.shape));
        if old_words.len() != new_words.len() {
            return None;
        }

        let mut pairs = Vec::new();
        for (old_word, new_word) in old_words.into_iter().zip(new_words) {
            let expected = self.successors.get(old_word).copied();
            match self.released_types.get(old_word) {
                Some(released) if expected.is_none() => {
                    pairs.push((*released, *self.current_types.get(new_word)?));
                }
                _ if expected.unwrap_or(old_word) == new_word => {}
                _ => return None,
            }
        }
        Some(pairs)
    }

    fn find_new_drop(&mut self, before: &PublicItem, now: &PublicItem) {
        let can_be_taken_apart = before
            .members
            .iter()
            .any(|member| matches!(member.label.split_once(' '), Some(("field" | "variant", _))));

        if can_be_taken_apart && now.has(DROP) && !before.has(DROP) {
            self.report(&before.name, BreakKind::DropAdded);
        }
    }

    fn find_growth(&mut self, before: &PublicItem, now: &PublicItem) {
        if !before.has(EXHAUSTIVE) {
            return;
        }

        for Member { label, .. } in &now.members {
            let must_be_listed = matches!(
                label.split_once(' '),
                Some(("field" | "required" | "variant", _))
            );
            if must_be_listed && !before.has(label) {
                self.report(
                    &before.name,
                    BreakKind::Added {
                        label: label.clone(),
                    },
                );
            }
        }
    }
}

fn is_renamed((before, now): &Pair) -> bool {
    before.name.rsplit("::").next() != now.name.rsplit("::").next()
}

/// Says what has become of a member, given the current members that have its label.
fn loss(member: &Member, namesakes: &[&Member]) -> BreakKind {
    let (label, before) = (member.label.clone(), member.shape.clone());
    match namesakes {
        [] if label == EXHAUSTIVE => BreakKind::NoLongerExhaustive,
        [successor] => BreakKind::Changed {
            label,
            before,
            now: successor.shape.clone(),
        },
        _ => BreakKind::Removed { label, before },
    }
}
