//! Collects what a comparison with Kong's tables can't carry over.

use std::collections::{BTreeMap, BTreeSet};

use troop_catalog::{Catalog, Row};
use troop_declarative::match_existing::label;
use troop_settings::losses::{Loss, loss_name};

use super::TakeoverError;
use super::blockers::{Blocker, can_reject};

/// A loss, with what is known about its cause.
pub struct Finding {
    pub loss: Loss,
    /// Whether a node with other plugins or settings might carry it over.
    pub depends_on_node: bool,
}

impl From<Loss> for Finding {
    fn from(loss: Loss) -> Self {
        Self {
            loss,
            depends_on_node: false,
        }
    }
}

/// The losses of one comparison.
pub struct Findings {
    accepted: BTreeSet<String>,
    /// By name. If several rows have the same loss, the first one describes it.
    found: BTreeMap<String, Finding>,
    /// The requests that the losses which aren't accepted are about.
    pub blockers: Vec<Blocker>,
}

impl Findings {
    pub fn accepting(names: impl IntoIterator<Item = String>) -> Self {
        Self {
            accepted: names.into_iter().collect(),
            found: BTreeMap::new(),
            blockers: Vec::new(),
        }
    }

    /// Whether the loss with this kind and subject is accepted.
    pub fn accepts(&self, kind: &str, subject: &str) -> bool {
        self.accepted.contains(&loss_name(kind, subject))
    }

    /// Records a loss, and returns whether it is accepted.
    pub fn add(&mut self, finding: impl Into<Finding>) -> bool {
        let finding = finding.into();
        let is_accepted = self.accepted.contains(&finding.loss.name);
        let name = finding.loss.name.clone();
        self.found.entry(name).or_insert(finding);
        is_accepted
    }

    /// The losses that were found and are accepted.
    pub fn accepted(&self) -> impl Iterator<Item = &Loss> {
        let losses = self.found.values().map(|finding| &finding.loss);
        losses.filter(|loss| self.accepted.contains(&loss.name))
    }

    /// The losses that aren't accepted.
    pub fn refused(&self) -> impl Iterator<Item = &Loss> {
        let losses = self.found.values().map(|finding| &finding.loss);
        losses.filter(|loss| !self.accepted.contains(&loss.name))
    }

    pub fn require_accepted(&self) -> Result<(), TakeoverError> {
        let losses = Vec::from_iter(self.refused().cloned());
        if losses.is_empty() {
            return Ok(());
        }
        let depends_on_node = losses
            .iter()
            .all(|loss| self.found[&loss.name].depends_on_node);
        Err(TakeoverError::Refused {
            losses,
            depends_on_node,
        })
    }
}

/// A loss with a name such as `table:filter_chains`.
pub fn loss(kind: &str, subject: &str, description: String) -> Loss {
    Loss {
        name: loss_name(kind, subject),
        description,
    }
}

/// The loss of a workspace that has this many rows.
pub fn workspace_loss(name: &str, rows: i64) -> Loss {
    let description = format!(
        "Kong's workspace '{name}' has {}, and Troop can't keep workspaces apart; without it, \
         other routes may get its requests",
        count_of_rows(rows)
    );
    loss("workspace", name, description)
}

/// The loss of a single row. `problem` continues a sentence whose subject is the row.
pub fn row_loss(row: &Row, problem: &str) -> Loss {
    let subject = format!("{}/{}", row.schema.name, row.id);
    let label = label(row, &Catalog::default());
    loss("row", &subject, format!("Kong's {label} {problem}"))
}

/// Adds to the loss of a row which requests get through without it. `catalog` has its parents.
pub fn add_consequence(loss: &mut Loss, row: &Row, catalog: &Catalog) {
    if loss.name != row_loss(row, "").name {
        return;
    }

    match row.schema.name {
        "routes" => loss.description += "; without it, a more general route may get its requests",
        "plugins" if can_reject(row) => {
            let parents = row.parents().into_iter().map(|(entity, id)| {
                let parent = catalog.get(entity, &id);
                parent.map_or_else(|| format!("{entity}/{id}"), |row| label(row, catalog))
            });
            let parents: Vec<_> = parents.collect();
            let scope = match parents.as_slice() {
                [] => "all routes".to_owned(),
                parents => parents.join(" and "),
            };
            loss.description +=
                &format!("; without it, requests that it would reject are proxied, for {scope}");
        }
        _ => {}
    }
}

pub fn count_of_rows(rows: i64) -> String {
    match rows {
        1 => "1 row".to_owned(),
        rows => format!("{rows} rows"),
    }
}
