//! A recorded interface, and its format as text.
//!
//! Each item starts with its kind and its name. Its public paths and its members are indented:
//!
//! ```text
//! struct troop::kit::cache::CacheKey
//!   path troop::kit::cache::CacheKey
//!   exhaustive
//!   field 0: [u8; 32]
//!   impl Clone: Clone
//! ```

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use anyhow::{Context, Error};

/// The label of a member which says that programs can list all members: the fields in a literal,
/// the variants in a `match`, or the methods in an implementation of a trait.
pub const EXHAUSTIVE: &str = "exhaustive";

/// The label of an implementation of `Drop`. Programs can't call it, but it keeps them from moving
/// fields out of a value.
pub const DROP: &str = "impl Drop";

/// The kinds of items that signatures can refer to.
pub const TYPE_KINDS: [&str; 4] = ["enum", "struct", "trait", "type"];

/// Everything that a program can use of one version.
#[derive(Debug, PartialEq)]
pub struct Interface {
    pub(crate) items: Vec<PublicItem>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublicItem {
    /// What signatures call the item: its shortest public path, or else where it is declared.
    pub name: String,
    /// The keyword that declares it, or `derive`. It is `use` for an item of another project.
    pub kind: String,
    /// A type has no paths if programs only get it from other items, such as a function's result.
    pub paths: Vec<String>,
    pub members: BTreeSet<Member>,
}

/// One fact about an item that a program can rely on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    /// What the fact is about, such as `fn new`. Several members can have the label `impl From`.
    pub label: String,
    /// The member's type or signature, if it has one.
    pub shape: String,
}

impl Member {
    pub fn new(label: impl Into<String>, shape: impl Into<String>) -> Self {
        Self {
            label: label.into(),
            shape: shape.into(),
        }
    }
}

impl PublicItem {
    pub fn has(&self, label: &str) -> bool {
        self.members.iter().any(|member| member.label == label)
    }

    pub fn is_type(&self) -> bool {
        TYPE_KINDS.contains(&self.kind.as_str())
    }
}

/// Splits a shape into whole paths and the single characters between them.
pub fn words(mut shape: &str) -> Vec<&str> {
    let mut words = Vec::new();
    while let Some(first) = shape.chars().next() {
        let end = shape.find(|next: char| !next.is_alphanumeric() && !"_:".contains(next));
        let path = shape[..end.unwrap_or(shape.len())].trim_end_matches(':');

        let (word, rest) = shape.split_at(path.len().max(first.len_utf8()));
        words.push(word);
        shape = rest;
    }
    words
}

impl fmt::Display for Interface {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for item in &self.items {
            writeln!(f, "{} {}", item.kind, item.name)?;
            for path in &item.paths {
                writeln!(f, "  path {path}")?;
            }
            for Member { label, shape } in &item.members {
                let separator = if shape.is_empty() { "" } else { ": " };
                writeln!(f, "  {label}{separator}{shape}")?;
            }
        }
        Ok(())
    }
}

impl FromStr for Interface {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let mut items: Vec<PublicItem> = Vec::new();
        for line in text.lines() {
            let Some(indented) = line.strip_prefix("  ") else {
                let heading = line.split_once(' ');
                let (kind, name) = heading.with_context(|| format!("`{line}` has no name"))?;
                items.push(PublicItem {
                    name: name.to_owned(),
                    kind: kind.to_owned(),
                    paths: Vec::new(),
                    members: BTreeSet::new(),
                });
                continue;
            };

            let item = items.last_mut().context("the first line is indented")?;
            if let Some(path) = indented.strip_prefix("path ") {
                item.paths.push(path.to_owned());
            } else {
                let (label, shape) = indented.split_once(": ").unwrap_or((indented, ""));
                item.members.insert(Member::new(label, shape));
            }
        }
        Ok(Self { items })
    }
}
