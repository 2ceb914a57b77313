//! Finds out which requests the routes of an object get in the present configuration.

use ahash::AHashMap;
use serde::Deserialize;
use troop_catalog::{Catalog, Row};

use crate::owner::owner_tag;
use crate::{OWNER_TAG, ObjectRef, owner_of};

/// The conditions of a route. Those of Ingresses have the public fields, and those of Gateways have
/// the others.
#[derive(Default, Deserialize)]
pub struct PresentRoute {
    pub hosts: Option<Vec<String>>,
    pub paths: Option<Vec<String>>,
    pub methods: Option<Vec<String>>,
    pub snis: Option<Vec<String>>,
    pub headers: Option<schema::Object>,
    pub regex_priority: Option<i64>,
    listeners: Option<Vec<String>>,
    expression: Option<String>,
    priority: Option<u64>,
}

impl PresentRoute {
    pub fn of(row: &Row) -> Self {
        // A row that can't be read gets no requests.
        serde_json::from_str(row.text()).unwrap_or_default()
    }

    /// The route's expression, if it has this listener and priority.
    pub fn expression_on(&self, listener: &str, priority: u64) -> Option<&str> {
        let mut listeners = self.listeners.iter().flatten();
        let is_there = self.priority == Some(priority) && listeners.any(|name| name == listener);
        self.expression.as_deref().filter(|_| is_there)
    }
}

/// The present routes of each object. Nothing is read before it is needed.
pub struct RoutesByOwner<'a> {
    present: &'a Catalog,
    /// The rows by each text in them that looks like an owner's tag. This is much quicker to find
    /// than their real owners.
    candidates: Option<AHashMap<&'a str, Vec<&'a Row>>>,
    parsed: AHashMap<ObjectRef, Vec<PresentRoute>>,
}

impl<'a> RoutesByOwner<'a> {
    pub fn new(present: &'a Catalog) -> Self {
        Self {
            present,
            candidates: None,
            parsed: AHashMap::new(),
        }
    }

    pub fn of(&mut self, owner: &ObjectRef) -> &[PresentRoute] {
        let present = self.present;
        let candidates = self.candidates.get_or_insert_with(|| by_tag(present));

        self.parsed.entry(owner.clone()).or_insert_with(|| {
            let rows = candidates
                .get(owner_tag(owner).as_str())
                .into_iter()
                .flatten();
            let owned = rows.filter(|row| owner_of(row).as_ref() == Some(owner));
            owned.map(|row| PresentRoute::of(row)).collect()
        })
    }
}

fn by_tag(present: &Catalog) -> AHashMap<&str, Vec<&Row>> {
    let mut rows: AHashMap<&str, Vec<&Row>> = AHashMap::new();
    for row in present.rows("routes") {
        let text = row.text();
        for (start, _) in text.match_indices(OWNER_TAG) {
            let tag = text[start..].split('"').next().unwrap_or_default();
            rows.entry(tag).or_default().push(row);
        }
    }
    rows
}
