//! Names the entities that Troop treats differently than Kong and Troop 0.4 do.
//!
//! `troop check` and `troop migrate-from-kong` print them, so that an operator can take the step
//! of the changelog before any request is affected. They aren't mistakes, and so they don't count
//! as warnings.

mod admin_api;
mod canaries;
mod credentials;
mod health_checks;
mod limits;
mod log_servers;
mod providers;
mod requests;
mod restrictions;
mod sharing;
mod tls;

use std::sync::Arc;

use serde_json::{Value, json};
use troop_catalog::Row;
use troop_model::PluginRow;
use troop_settings::Settings;
use troop_snapshot::Snapshot;

use crate::output::{label, print_line};

/// The maximum number of entities that a line of text names. The output as JSON has all of them.
const MAX_NAMED: usize = 20;

/// A default that differs from Kong's, or from that of an earlier version.
struct ChangedDefault {
    /// A name for scripts, such as `verified-services`.
    name: &'static str,
    /// A sentence that says what Troop does.
    behavior: &'static str,
    /// A sentence that says what to do if you have relied on the other behavior.
    step: &'static str,
    /// Finds the entities or settings that may need the step, and returns their labels.
    affected: fn(&Gateway<'_>) -> Vec<String>,
}

/// The settings and the configuration that are checked.
struct Gateway<'a> {
    settings: &'a Settings,
    snapshot: &'a Snapshot,
}

impl Gateway<'_> {
    /// The labels of the entities of one kind that meet a condition.
    fn entities_where(&self, kind: &str, condition: impl Fn(&Row) -> bool) -> Vec<String> {
        let catalog = &self.snapshot.catalog;
        let rows = catalog.rows(kind).filter(|row| condition(row));
        rows.map(|row| label(row, catalog)).collect()
    }

    /// The labels of the enabled plugins that have one of these names, and meet a condition.
    fn plugins_where(&self, names: &[&str], condition: impl Fn(&PluginRow) -> bool) -> Vec<String> {
        let is_affected = |plugin: Arc<PluginRow>| {
            plugin.enabled && names.contains(&plugin.name.as_str()) && condition(&plugin)
        };
        self.entities_where("plugins", |row| row.typed().is_some_and(is_affected))
    }
}

/// A changed default, and the entities that it affects.
pub struct Notice {
    default: &'static ChangedDefault,
    entities: Vec<String>,
}

/// Returns a notice for each changed default that affects this gateway.
pub fn find(settings: &Settings, snapshot: &Snapshot) -> Vec<Notice> {
    let gateway = Gateway { settings, snapshot };
    let groups = [
        credentials::DEFAULTS,
        tls::DEFAULTS,
        restrictions::DEFAULTS,
        canaries::DEFAULTS,
        requests::DEFAULTS,
        log_servers::DEFAULTS,
        providers::DEFAULTS,
        sharing::DEFAULTS,
        admin_api::DEFAULTS,
        health_checks::DEFAULTS,
        limits::DEFAULTS,
    ];

    let notices = groups.into_iter().flatten().map(|default| {
        let mut entities = (default.affected)(&gateway);
        entities.sort();
        entities.dedup();
        Notice { default, entities }
    });
    notices
        .filter(|notice| !notice.entities.is_empty())
        .collect()
}

/// Prints the notices below a heading, unless there are none.
pub fn print(notices: &[Notice]) {
    if notices.is_empty() {
        return;
    }

    print_line("If you come from Kong or Troop 0.4, these defaults are different:");
    for Notice { default, entities } in notices {
        let (named, others) = entities.split_at(entities.len().min(MAX_NAMED));
        let mut list = named.join(", ");
        if !others.is_empty() {
            list += &format!(", and {} more (see check --json)", others.len());
        }

        print_line(&format!("- {} [{}]", default.behavior, default.name));
        print_line(&format!("  affects: {list}"));
        print_line(&format!("  step: {}", default.step));
    }
}

/// The notices as `troop check --json` prints them.
pub fn to_json(notices: &[Notice]) -> Value {
    let items = notices.iter().map(|Notice { default, entities }| {
        json!({
            "name": default.name,
            "behavior": default.behavior,
            "step": default.step,
            "affects": entities,
        })
    });
    items.collect()
}
