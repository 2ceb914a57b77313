//! `troop changes lost` on a member that lacks all or part of what its followers keep.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::engine::MAX_DRAFTS;
use troop_admin_core::context::AdminContext;
use troop_admin_core::followers::origins::Origins;
use troop_admin_core::request::AdminRequest;
use troop_admin_core::response::AdminResponse;
use troop_authority::{AUDIT, ChangeSource};
use troop_catalog::history::{ChangeHistory, ChangedRow, HistoryFilter};
use troop_catalog::{Catalog, Change, Row, WriteError, is_access_control, row};
use troop_followers::configuration::kept::{self, FetchError, ReceivedCopy};
use troop_plugin::entities::ENTITIES;
use troop_store::postgres::rewind::{differences, sort_by_urgency};
use uuid::Uuid;

/// A cluster takes a larger copy in parts of this many rows. Each may replace another row, and both
/// count for the size of a change.
const PART_SIZE: usize = MAX_DRAFTS / 2;

/// The IDs of the copies that followers keep.
pub fn origins(context: &AdminContext) -> Vec<Uuid> {
    let (followers, now) = (troop_admin_core::followers::all(context), row::now());
    let keeping = followers.iter().filter(|follower| follower.keeps_copy(now));
    let mut origins: Vec<Uuid> = keeping.filter_map(|it| it.kept_origin).collect();
    origins.sort_unstable();
    origins.dedup();
    origins
}

/// Lets the followers with these copies take the members' configuration.
pub async fn release(context: &AdminContext, origins: &[Uuid]) {
    let known = Origins::of(&context.services);
    known.release(origins, context).await;
    tracing::info!(target: AUDIT, ?origins, "followers may now replace the copies that they kept");
}

/// The copy of one follower.
pub struct FetchedCopy {
    pub follower: String,
    /// Whether it is a later state of the member's own configuration, as after a restore.
    pub is_own: bool,
    copy: Arc<ReceivedCopy>,
    /// What taking it over would change. Entities that the member has added since stay.
    pub changes: Vec<ChangedRow>,
}

impl FetchedCopy {
    pub async fn fetch(context: &AdminContext) -> Result<Self, AdminResponse> {
        let fetched = match context.running.followers() {
            Some(followers) => kept::fetch(followers).await,
            None => Err(FetchError::NoFollower),
        };
        let copy = Arc::new(fetched.map_err(|it| AdminResponse::message(409, it.to_string()))?);

        let (compared, history) = (Arc::clone(&copy), Arc::clone(&context.history));
        let changes = context.validate(move |catalog, validation| {
            if compared.kept.is_own {
                return lost_changes(&compared, catalog, &*history);
            }
            let change = Change::Restore(all_rows(&compared.catalog).cloned().collect());
            let plan = catalog.plan(change, validation)?;
            Ok(ChangedRow::between(catalog, &plan.next))
        });
        Ok(Self {
            changes: changes.await?,
            follower: copy.follower.clone(),
            is_own: copy.kept.is_own,
            copy,
        })
    }

    /// Adds the copy to the member's configuration.
    pub async fn take_over(&self, call: &AdminRequest) -> Result<(), AdminResponse> {
        // A new member may have created its first user, which is no reason to ask.
        let overwritten = self.changes.iter().filter(|row| row.before.is_some());
        let overwritten = overwritten
            .filter(|it| !is_access_control(it.entity))
            .count();
        if overwritten > 0 && !call.query.is_on("force") {
            let message = format!(
                "the copy would change or replace {overwritten} of this node's entities; `troop \
                 changes lost` lists them, and --force overwrites them"
            );
            return Err(AdminResponse::message(409, message));
        }

        let is_clustered = call.context.peers.merges_changes();
        for part in parts(
            &self.copy.catalog,
            if is_clustered { PART_SIZE } else { usize::MAX },
        ) {
            let mut origin = call.origin();
            origin.source = ChangeSource::Import;
            // The ingress controller has made some of these entities itself.
            origin.respects_owners = false;
            call.write_as(Change::Restore(part), origin).await?;
        }
        Ok(())
    }
}

/// The changes that a restored member has lost, revocations first. Those of rows that it has edited
/// since are marked as `missed`, and its newer creations and deletions stand.
fn lost_changes(
    copy: &ReceivedCopy,
    catalog: &Catalog,
    history: &dyn ChangeHistory,
) -> Result<Vec<ChangedRow>, WriteError> {
    let of_follower: Vec<_> = all_rows(&copy.catalog).cloned().collect();
    let of_member = all_rows(catalog).filter(|row| copy.would_have(row));
    let of_member: Vec<_> = of_member.cloned().collect();
    let last_contact = copy.kept.last_contact;

    let mut lost = Vec::new();
    for mut row in differences(&of_follower, &of_member) {
        let filter = HistoryFilter {
            row: Some(row.id),
            from: last_contact,
            ..HistoryFilter::default()
        };
        row.missed = !history.page(&filter, None, 1)?.changes.is_empty();

        // Only the time of its creation tells a new row from a deleted one that was edited since.
        let is_newer = match (&row.before, &row.after) {
            (None, _) => row.missed,
            (Some(present), None) => {
                let (fields, contact) = (present.object(), last_contact / 1000);
                let created = fields.get("created_at").and_then(|at| at.as_f64());
                let created = created.map_or(contact, |seconds| seconds as u64);
                created > contact || created == contact && row.missed
            }
            (Some(_), Some(_)) => false,
        };
        if !is_newer {
            lost.push(row);
        }
    }

    sort_by_urgency(&mut lost);
    Ok(lost)
}

/// Parents come before their children.
fn all_rows(catalog: &Catalog) -> impl Iterator<Item = &Arc<Row>> {
    ENTITIES
        .iter()
        .flat_map(move |entity| catalog.rows(entity.name))
}

/// Divides a configuration into changes of about `size` rows. Routes come last, and each together
/// with its plugins, so that a member never serves a route without its protection.
fn parts(catalog: &Catalog, size: usize) -> Vec<Vec<Arc<Row>>> {
    let mut groups = Vec::new();
    let mut by_route = BTreeMap::<Uuid, Vec<Arc<Row>>>::new();
    for row in all_rows(catalog) {
        let mut related = row.parents().into_iter().chain([(row.schema.name, row.id)]);
        match related.find(|(entity, _)| *entity == "routes") {
            Some((_, route)) => by_route.entry(route).or_default().push(Arc::clone(row)),
            None => groups.push(vec![Arc::clone(row)]),
        }
    }

    let mut parts: Vec<Vec<Arc<Row>>> = Vec::new();
    for group in groups.into_iter().chain(by_route.into_values()) {
        match parts.last_mut() {
            Some(part) if part.len() + group.len() <= size => part.extend(group),
            _ => parts.push(group),
        }
    }
    parts
}
