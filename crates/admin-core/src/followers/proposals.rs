//! Rejects a change that connected nodes couldn't run, because they lack a secret, a plugin or this
//! version of Troop.

use std::collections::BTreeSet;
use std::sync::Arc;

use actix_web::http::header::HeaderName;
use futures_util::future::{OptionFuture, join};
use schema::{EntityType, Violations};
use serde::{Deserialize, Serialize};
use troop_authority::ChangeOrigin;
use troop_catalog::vault::{Vaults, process_variable};
use troop_catalog::{Catalog, Change, Edit, Plan, Row, Schemas, WriteError, is_access_control};
use troop_followers::MemberLink;
use troop_followers::proposals::{self, CHECK_TIMEOUT, Proposal, Verdicts};
use troop_model::PluginRow;
use troop_plugin::registry;
use troop_snapshot::instance::guards_all_requests;

use super::relay::{self, CHECK};
use crate::context::AdminContext;

/// The header with which a client makes such a change anyway.
pub const FORCE_HEADER: HeaderName = HeaderName::from_static("x-cluster-force");

const VAULTS: &str = "vaults";
/// The entities that can refer to secrets.
const REFERRING: [&str; 2] = ["plugins", "certificates"];
/// The last release whose nodes can't check a change.
const PREVIOUS_RELEASE: &str = "0.3.";

#[derive(Default, Serialize, Deserialize)]
pub(super) struct NodeVerdicts {
    members: Verdicts,
    followers: Verdicts,
}

impl NodeVerdicts {
    /// Fails if any node is unable, unless that is a single follower among several.
    fn decide(self) -> Result<(), WriteError> {
        let (mut all, followers) = (self.members, self.followers);
        let is_one_faulty = followers.unable == 1 && followers.able > 0;
        let is_refused = all.unable > 0 || followers.unable > 0 && !is_one_faulty;

        all.merge(followers);
        tracing::debug!(all.able, all.unable, is_refused, "checked a change");
        if !is_refused {
            return Ok(());
        }

        Err(WriteError::schema_violation(Violations::entity(format!(
            "{} of {} nodes could not run this change ({}); to make it anyway, send the header \
             X-Cluster-Force: true",
            all.unable,
            all.able + all.unable,
            all.example.unwrap_or_default(),
        ))))
    }
}

/// Fails if connected nodes couldn't run the change. If it is invalid, its authority will say so.
pub async fn check(
    context: &AdminContext,
    change: &Change,
    origin: &ChangeOrigin,
) -> Result<(), WriteError> {
    if !may_depend_on_node(change) || !has_other_nodes(context).await {
        return Ok(());
    }
    let (change, origin) = (change.clone(), origin.clone());
    let planned = context.validate(move |catalog, validation| {
        let plan = origin.permit(catalog, catalog.plan(change, validation)?)?;
        Ok((proposal(catalog, &plan), new_feature(catalog, &plan)))
    });
    let Ok((proposal, feature)) = planned.await else {
        return Ok(());
    };

    if let Some(feature) = feature {
        judge_by_version(context, &feature).decide()?;
    }
    if !proposal.has_rows() {
        return Ok(());
    }

    // Members have the same bundled plugins, so most changes needn't wait for them.
    let is_custom = |name: &String| registry::plugin(name).is_none_or(|it| it.is_custom());
    let asks_members = proposal.concerns_all || proposal.plugins.iter().any(is_custom);
    let encoded = proposal.encode();
    let others = asks_members.then(|| relay::ask(context, CHECK, &encoded, CHECK_TIMEOUT, &[]));
    let (mut all, others) = join(ask_here(context, &proposal), OptionFuture::from(others)).await;

    for response in others.unwrap_or_default().values() {
        let verdicts: NodeVerdicts = serde_json::from_slice(response).unwrap_or_default();
        all.members.merge(verdicts.members);
        all.followers.merge(verdicts.followers);
    }
    all.decide()
}

async fn has_other_nodes(context: &AdminContext) -> bool {
    let overview = context.peers.cluster().map(|it| it.latest_overview());
    let overview = OptionFuture::from(overview).await.flatten();
    let followers = context.running.followers();
    overview.is_some_and(|overview| overview.status.members.len() > 1)
        || context.peers.has_unknown_nodes()
        || followers.is_some_and(|followers| followers.connected_count() > 0)
}

/// Asks this member and its followers.
pub(super) async fn ask_here(context: &AdminContext, proposal: &Proposal) -> NodeVerdicts {
    let own = async {
        let mut own = Verdicts::default();
        // A node that proxies nothing needs neither secrets nor plugins.
        let verdict = match proposal.edits() {
            Ok(edits) if super::is_proxy(context) => check_edits(context, edits).await,
            Ok(_) => return own,
            Err(reason) => Err(reason),
        };
        own.add(&context.node.name(), verdict);
        own
    };
    let followers = (context.running.followers()).map(|own| proposals::ask(own, proposal));

    let (members, followers) = join(own, OptionFuture::from(followers)).await;
    NodeVerdicts {
        members,
        followers: followers.unwrap_or_default(),
    }
}

/// The verdicts on a feature that the previous release lacks.
fn judge_by_version(context: &AdminContext, feature: &str) -> NodeVerdicts {
    let verdict = |version: &str| {
        if version.starts_with(PREVIOUS_RELEASE) {
            return Err(format!("version {version} doesn't have {feature}"));
        }
        Ok(())
    };

    let (mut all, overview) = (NodeVerdicts::default(), context.peers.overview());
    for member in overview.iter().flat_map(|overview| overview.alive.values()) {
        all.members.add(&member.name, verdict(&member.version));
    }
    for follower in super::all(context) {
        if follower.state.is_connected() {
            all.followers
                .add(&follower.name, verdict(&follower.version));
        }
    }
    all
}

/// On a follower: responds to the proposals of its member from now on.
pub fn serve(link: &Arc<MemberLink>, context: &Arc<AdminContext>) {
    let context = Arc::downgrade(context);
    proposals::serve(link, move |edits| {
        let context = context.upgrade();
        async move {
            match context {
                Some(context) => check_edits(&context, edits).await,
                None => Ok(()),
            }
        }
    });
}

/// Fails with the reason why this node couldn't use a row after these edits. A row that it can't
/// use already doesn't prevent changes.
async fn check_edits(context: &AdminContext, edits: Vec<Edit>) -> Result<(), String> {
    context.authority.fetch_secrets(&edits).await;

    let (before, schemas) = (context.catalog.load_full(), context.schemas.clone());
    let found = tokio::task::spawn_blocking(move || {
        let after = before.edited(&edits);
        let mut affected: Vec<&Arc<Row>> = edits.iter().filter_map(written).collect();
        if edits.iter().any(|edit| edit.entity().name == VAULTS) {
            let rows = REFERRING.iter().flat_map(|entity| after.rows(entity));
            affected.extend(rows.filter(|row| has_reference(row)));
        }

        affected.into_iter().find_map(|row| {
            let found = problem(row, &after, &schemas)?;
            let former = before.get(row.schema.name, &row.id);
            let is_new = former.is_none_or(|former| problem(former, &before, &schemas).is_none());
            is_new.then_some(found)
        })
    });
    found.await.ok().flatten().map_or(Ok(()), Err)
}

/// Why this node can't use a plugin or a certificate.
fn problem(row: &Row, catalog: &Catalog, schemas: &Schemas) -> Option<String> {
    let plugin = enabled_plugin(row);
    let config = match &plugin {
        Some(plugin) => match registry::plugin(&plugin.name) {
            Some(known) => Some((known.config)()),
            None => return Some(format!("{} is not installed", plugin.name)),
        },
        None if row.schema.name == "certificates" => None,
        None => return None,
    };
    if let Some(unknown) = row.unknown_fields() {
        return Some(format!("{row:?} needs a later version of troop: {unknown}"));
    }

    let vaults = Vaults::of(catalog, &process_variable);
    let failed = vaults.resolve_row(row.schema.record, config, &mut row.object());
    if !failed.is_empty() {
        return Some(format!("cannot resolve {}", unresolved(row, &vaults)));
    }

    let name = &plugin?.name;
    let violations = (schemas.check_plugin)(row, catalog).err()?;
    Some(format!("{name}: {}", violations.texts().join("; ")))
}

/// Describes each reference in a row that has no value on this node.
fn unresolved(row: &Row, vaults: &Vaults) -> String {
    let starts = row.text().match_indices("{vault://");
    let references = starts.filter_map(|(at, _)| row.text()[at..].split_inclusive('}').next());

    let mut described = BTreeSet::new();
    for reference in references {
        if let Err(error) = vaults.resolve(reference) {
            described.insert(format!("{reference}: {error}"));
        }
    }
    described.into_iter().collect::<Vec<_>>().join("; ")
}

/// Whether the change may write a row that not every node can use, or delete a vault.
fn may_depend_on_node(change: &Change) -> bool {
    let is_relevant = |entity: &'static schema::EntitySchema| {
        REFERRING.contains(&entity.name) || entity.name == VAULTS || is_access_control(entity)
    };
    match change {
        Change::Create { entity, .. }
        | Change::Upsert { entity, .. }
        | Change::Update { entity, .. } => is_relevant(entity),
        Change::Delete { entity, .. } => entity.name == VAULTS,
        Change::All(changes) => changes.iter().any(may_depend_on_node),
        Change::If(_, change) => may_depend_on_node(change),
        Change::Import(rows) | Change::Restore(rows) | Change::Replace(rows) => {
            rows.iter().any(|row| is_relevant(row.schema))
        }
        Change::Exact { rows, .. } => rows.iter().any(|row| is_relevant(row.entity)),
        Change::Sweep => false,
    }
}

/// Names a feature that the change begins to use in a row, and that the previous release lacks.
fn new_feature(before: &Catalog, plan: &Plan) -> Option<String> {
    plan.edits.iter().filter_map(written).find_map(|row| {
        let former = before.get(row.schema.name, &row.id);
        let is_new = || former.is_none_or(|former| former.added_in_0_4().is_none());
        row.added_in_0_4().filter(|_| is_new())
    })
}

fn proposal(before: &Catalog, plan: &Plan) -> Proposal {
    let mut proposal = Proposal::default();
    let mut replaced = Vec::new();

    for edit in &plan.edits {
        let (entity, id) = (edit.entity(), edit.id());
        let (former, row) = (before.get(entity.name, &id), written(edit));
        let has_secrets = entity.name == VAULTS || row.is_some_and(|row| has_reference(row));
        let plugin = row.and_then(|row| enabled_plugin(row));
        let is_global = plugin.as_ref().is_some_and(|it| guards_all_requests(it));

        // Whether a node has a plugin is the same for all of its instances.
        let is_first = plugin.is_some_and(|plugin| {
            let is_first = !proposal.plugins.contains(&plugin.name.to_string());
            proposal
                .plugins
                .extend(is_first.then(|| plugin.name.to_string()));
            is_first
        });

        proposal.concerns_all |= has_secrets || is_global;
        if has_secrets || is_global || is_first {
            proposal.add(edit);
        } else if former.is_some_and(|former| has_reference(former)) {
            replaced.push(Edit::Remove(entity, id));
        }
    }

    // Nodes must not judge by the rows that the change edits or deletes, such as a plugin that is
    // deleted together with its vault.
    if proposal.has_rows() {
        for removal in &replaced {
            proposal.add(removal);
        }
    }
    proposal
}

fn written(edit: &Edit) -> Option<&Arc<Row>> {
    match edit {
        Edit::Put(row) => Some(row),
        Edit::Remove(..) => None,
    }
}

fn has_reference(row: &Row) -> bool {
    REFERRING.contains(&row.schema.name) && row.text().contains("{vault://")
}

fn enabled_plugin(row: &Row) -> Option<Arc<PluginRow>> {
    if row.schema.name != PluginRow::entity().name {
        return None;
    }
    row.typed::<PluginRow>().filter(|plugin| plugin.enabled)
}
