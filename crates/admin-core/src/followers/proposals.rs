//! Rejects a change after which most followers would reject all requests. A member applies the same
//! rule to itself, in [`Schemas::plan`](troop_catalog::Schemas::plan).

use std::time::Duration;

use futures_util::future::{OptionFuture, join};
use schema::{EntityType, Violations};
use troop_authority::ChangeOrigin;
use troop_catalog::{Catalog, Change, Edit, Plan, Row, WriteError};
use troop_followers::proposals::{self, CHECK_TIMEOUT, Proposal};
use troop_model::PluginRow;
use troop_snapshot::instance::guards_all_requests;

use super::relay::{self, CHECK};
use crate::context::AdminContext;

/// The header with which a client makes such a change anyway.
pub const FORCE_HEADER: &str = "X-Cluster-Force";

const VAULTS: &str = "vaults";
/// The entities that can refer to secrets.
const REFERRING: [&str; 2] = ["plugins", "certificates"];

/// Fails if more followers are unable to run the change than able. If the change is invalid, its
/// authority will say so.
pub async fn check(
    context: &AdminContext,
    change: &Change,
    origin: &ChangeOrigin,
) -> Result<(), WriteError> {
    if !may_concern_followers(change) || !super::may_exist(context) {
        return Ok(());
    }
    let (change, origin) = (change.clone(), origin.clone());
    let planned = context.validate(move |catalog, validation| {
        let plan = origin.permit(catalog, catalog.plan(change, validation)?)?;
        Ok(proposal(catalog, &plan))
    });
    let Ok(proposal) = planned.await else {
        return Ok(());
    };
    if !proposal.has_rows() {
        return Ok(());
    }

    let limit = if proposal.has_secrets {
        CHECK_TIMEOUT
    } else {
        Duration::ZERO
    };
    let encoded = proposal.encode();
    let own = (context.running.followers()).map(|own| proposals::ask(own, &proposal));
    let others = relay::ask(context, CHECK, &encoded, limit, &[]);
    let (own, others) = join(OptionFuture::from(own), others).await;

    let mut all = own.unwrap_or_default();
    for verdicts in others.values().filter_map(|body| relay::verdicts(body)) {
        all.able += verdicts.able;
        all.unable += verdicts.unable;
        all.example = all.example.or(verdicts.example);
    }
    tracing::debug!(all.able, all.unable, "asked the followers about a change");
    if all.unable <= all.able {
        return Ok(());
    }

    Err(WriteError::schema_violation(Violations::entity(format!(
        "{} of {} followers could not run this change ({}); to make it anyway, send the header \
         {FORCE_HEADER}: true",
        all.unable,
        all.able + all.unable,
        all.example.unwrap_or_default(),
    ))))
}

/// Whether the change may write a plugin, or edit or delete a vault.
fn may_concern_followers(change: &Change) -> bool {
    let is_relevant = |entity: &str| entity == PluginRow::entity().name || entity == VAULTS;
    match change {
        Change::Create { entity, .. }
        | Change::Upsert { entity, .. }
        | Change::Update { entity, .. } => is_relevant(entity.name),
        Change::Delete { entity, .. } => entity.name == VAULTS,
        Change::All(changes) => changes.iter().any(may_concern_followers),
        Change::If(_, change) => may_concern_followers(change),
        Change::Import(rows) | Change::Restore(rows) | Change::Replace(rows) => {
            rows.iter().any(|row| is_relevant(row.schema.name))
        }
        Change::Exact { rows, .. } => rows.iter().any(|row| is_relevant(row.entity.name)),
        Change::Sweep => false,
    }
}

fn proposal(before: &Catalog, plan: &Plan) -> Proposal {
    let mut proposal = Proposal::default();
    let mut replaced = Vec::new();

    for edit in &plan.edits {
        let (entity, id) = (edit.entity(), edit.id());
        let former = before.get(entity.name, &id);
        let was_guard = former.is_some_and(|former| is_global_guard(former));
        let used_secret =
            REFERRING.contains(&entity.name) && former.is_some_and(|former| has_reference(former));
        let guard = match edit {
            Edit::Put(row) if is_global_guard(row) => Some(row),
            _ => None,
        };

        // A plugin that followers already lack doesn't prevent changes.
        let new_guard = guard.filter(|_| !was_guard);
        let has_secrets = entity.name == VAULTS || guard.is_some_and(|row| has_reference(row));
        if has_secrets || new_guard.is_some() {
            proposal
                .plugins
                .extend(new_guard.and_then(|row| row.name()));
            proposal.has_secrets |= has_secrets;
            proposal.add(edit);
        } else if was_guard || used_secret {
            replaced.push(Edit::Remove(entity, id));
        }
    }

    // Followers must not judge by the rows that the change edits or deletes, such as a plugin that
    // is deleted together with its vault.
    if proposal.has_rows() {
        for removal in &replaced {
            proposal.add(removal);
        }
    }
    proposal
}

fn has_reference(row: &Row) -> bool {
    row.text().contains("{vault://")
}

fn is_global_guard(row: &Row) -> bool {
    if row.schema.name != PluginRow::entity().name {
        return false;
    }
    let plugin = row.typed::<PluginRow>();
    plugin.is_some_and(|plugin| guards_all_requests(&plugin))
}
