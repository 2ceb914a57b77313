//! Pages of rows, by ID and tag.

use std::sync::Arc;

use uuid::Uuid;

use super::table::{EntityTable, tags};
use super::{Catalog, Row};

/// A page of a collection.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// ID of the first row, which does not need to exist.
    pub from: Uuid,
    /// Maximum number of rows.
    pub size: usize,
    pub tags: Option<TagFilter>,
}

impl Page {
    /// The page of `size` rows that starts at an ID.
    pub fn new(from: Uuid, size: usize) -> Self {
        Self {
            from,
            size,
            tags: None,
        }
    }

    pub fn tagged(mut self, tags: TagFilter) -> Self {
        self.tags = Some(tags);
        self
    }
}

/// The tags that rows must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TagFilter {
    /// `?tags=a,b`
    All(Vec<String>),
    /// `?tags=a/b`
    Any(Vec<String>),
}

/// A page of rows, sorted by ID.
#[derive(Default)]
pub struct RowPage<'a> {
    pub rows: Vec<&'a Arc<Row>>,
    /// ID of the first row on the next page.
    pub next: Option<Uuid>,
}

/// An entry of `/tags`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaggedRow {
    pub tag: Arc<str>,
    pub entity_id: Uuid,
    pub entity_name: &'static str,
}

impl Catalog {
    /// A page of a collection.
    pub fn page(&self, entity: &str, page: &Page) -> RowPage<'_> {
        let Some(table) = self.table(entity) else {
            return RowPage::default();
        };
        match &page.tags {
            None => {
                let rows = table.from(page.from);
                fill(rows.filter(|row| !row.is_command()), page.size)
            }
            Some(filter) => {
                let ids = TagMatches {
                    table,
                    filter: SharedTagFilter::new(filter),
                    at: Some(page.from),
                };
                fill(ids.filter_map(|id| table.get(&id)), page.size)
            }
        }
    }

    /// A page of the rows whose foreign key `field` is `parent`.
    pub fn children_page(
        &self,
        entity: &str,
        field: &str,
        parent: Uuid,
        page: &Page,
    ) -> RowPage<'_> {
        let Some(table) = self.table(entity) else {
            return RowPage::default();
        };
        let rows = table.children(field, parent, page.from);
        match &page.tags {
            None => fill(rows, page.size),
            Some(filter) => fill(rows.filter(|row| filter.admits(row)), page.size),
        }
    }

    /// A page of all tags of all entities, or of one tag, sorted by tag and ID. Starts with `from`.
    pub fn tagged(
        &self,
        only: Option<&str>,
        from: Option<&TaggedRow>,
        size: usize,
    ) -> (Vec<TaggedRow>, Option<TaggedRow>) {
        let start = match (only, from) {
            (_, Some(from)) => (from.tag.clone(), from.entity_id),
            (Some(tag), None) => (Arc::from(tag), Uuid::nil()),
            (None, None) => (Arc::from(""), Uuid::nil()),
        };
        let mut lines = Vec::new();
        for table in self.tables() {
            let of_table = table
                .tags
                .range(start.clone()..)
                .take_while(|(tag, _)| only.is_none_or(|only| only == &**tag));
            let live = of_table.filter(|(_, id)| table.get(id).is_some());
            lines.extend(live.take(size + 1).map(|(tag, id)| TaggedRow {
                tag: tag.clone(),
                entity_id: *id,
                entity_name: table.schema.name,
            }));
        }
        lines.sort_unstable();
        lines.retain(|line| from.is_none_or(|from| line >= from));
        let next = lines.get(size).cloned();
        lines.truncate(size);
        (lines, next)
    }
}

fn fill<'a>(mut rows: impl Iterator<Item = &'a Arc<Row>>, size: usize) -> RowPage<'a> {
    let page: Vec<_> = rows.by_ref().take(size).collect();
    RowPage {
        rows: page,
        next: rows.next().map(|row| row.id),
    }
}

impl TagFilter {
    /// Whether a row has the tags.
    pub fn admits(&self, row: &Row) -> bool {
        let body = row.object();
        match self {
            Self::All(wanted) => wanted.iter().all(|tag| tags(&body).any(|t| t == tag)),
            Self::Any(wanted) => wanted.iter().any(|tag| tags(&body).any(|t| t == tag)),
        }
    }
}

struct SharedTagFilter {
    tags: Vec<Arc<str>>,
    all: bool,
}

impl SharedTagFilter {
    fn new(filter: &TagFilter) -> Self {
        let (tags, all) = match filter {
            TagFilter::All(tags) => (tags, true),
            TagFilter::Any(tags) => (tags, false),
        };
        Self {
            tags: tags.iter().map(|tag| Arc::from(tag.as_str())).collect(),
            all,
        }
    }
}

/// IDs of rows with the tags, in order. Uses the tags' indexes, so that the cost depends on the
/// page instead of the table.
struct TagMatches<'a> {
    table: &'a EntityTable,
    filter: SharedTagFilter,
    at: Option<Uuid>,
}

impl Iterator for TagMatches<'_> {
    type Item = Uuid;

    fn next(&mut self) -> Option<Uuid> {
        let mut at = self.at?;
        let found = if self.filter.all {
            let mut agreed = 0;
            let mut tags = self.filter.tags.iter().cycle();
            loop {
                let Some(next) = tags
                    .next()
                    .and_then(|tag| self.table.with_tag(tag, at).next())
                else {
                    break None;
                };
                agreed = if next == at { agreed + 1 } else { 1 };
                at = next;
                if agreed >= self.filter.tags.len() {
                    break Some(at);
                }
            }
        } else {
            self.filter
                .tags
                .iter()
                .filter_map(|tag| self.table.with_tag(tag, at).next())
                .min()
        };
        self.at = found
            .and_then(|id| id.as_u128().checked_add(1))
            .map(Uuid::from_u128);
        found
    }
}
