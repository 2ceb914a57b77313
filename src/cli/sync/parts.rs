//! Divides the differences of a sync into units that can be separate changes.
//!
//! Any mix of old and new plugins can open a route. So a unit has everything that decides who may
//! call its routes, and a sync fails rather than dividing it.

use std::collections::{HashMap, HashSet};

use uuid::Uuid;

use crate::admin::access::reach::named_entities;
use crate::catalog::{Catalog, Row};
use crate::declarative::diff::RowDifference;
use crate::plugin::Purpose;
use crate::plugins;

/// The entities that put consumers into groups.
const GROUPS: [&str; 2] = ["acls", "consumer_group_consumers"];

/// The stages of a sync, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SyncStage {
    /// What the rest refers to, and what no request can use yet.
    #[default]
    Prepare,
    /// Routes, and what applies to them.
    Routing,
    /// The credentials, groups and limits of consumers.
    Consumers,
    /// Deletes what no request can use any more.
    CleanUp,
}

/// When a difference is applied. Those with the same position are one unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SyncPosition {
    pub stage: SyncStage,
    /// The index of the unit's first difference.
    first: usize,
}

/// What a row applies to.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum RowScope {
    AllRoutes,
    Service(Uuid),
    Route(Uuid),
    Consumer(Uuid),
    /// Nothing but the row with this ID.
    Own(Uuid),
}

/// Sorts the differences by their positions.
pub fn ordered<'a>(
    found: &'a [RowDifference],
    present: &Catalog,
) -> Vec<(SyncPosition, &'a RowDifference)> {
    let sync = SyncSides::new(found, present);
    let staged: Vec<_> = found.iter().map(|each| (sync.stage(each), each)).collect();
    let in_use = staged
        .iter()
        .filter(|(stage, _)| matches!(stage, SyncStage::Routing | SyncStage::Consumers));
    let versions = in_use.flat_map(|(_, each)| each.versions().map(|row| (row, each.row())));

    let (mut units, mut changed) = (JoinedScopes::default(), HashSet::new());
    for (version, row) in versions.clone() {
        changed.insert(sync.scope(version));
        units.join(sync.scope(version), sync.scope(row));
    }
    // a row changes together with what it inherits
    for row in present
        .rows("routes")
        .chain(versions.map(|(version, _)| version))
    {
        let inherited = match sync.scope(row) {
            RowScope::Route(_) | RowScope::Service(_) => [
                Some(RowScope::AllRoutes),
                parent(row, "services").map(RowScope::Service),
            ],
            _ => [parent(row, "consumers").map(RowScope::Consumer), None],
        };
        for scope in inherited
            .into_iter()
            .flatten()
            .filter(|scope| changed.contains(scope))
        {
            units.join(sync.scope(row), scope);
        }
    }

    let (mut firsts, mut ordered) = (HashMap::new(), Vec::new());
    for (at, (stage, difference)) in staged.into_iter().enumerate() {
        let first = match stage {
            SyncStage::Prepare | SyncStage::CleanUp => at,
            _ => *firsts
                .entry((stage, units.root(sync.scope(difference.row()))))
                .or_insert(at),
        };
        ordered.push((SyncPosition { stage, first }, difference));
    }
    ordered.sort_by_key(|(position, _)| *position);
    ordered
}

/// What exists before and after a sync.
struct SyncSides {
    /// The scopes that only exist afterwards, and those that only exist before.
    created: HashSet<RowScope>,
    deleted: HashSet<RowScope>,
    /// Consumers that plugins use for requests without a credential.
    anonymous: HashSet<Uuid>,
}

impl SyncSides {
    fn new(found: &[RowDifference], present: &Catalog) -> Self {
        let (mut created, mut deleted) = (HashSet::new(), HashSet::new());
        let mut routes_after = present.len("routes");
        for difference in found {
            let (scopes, step) = match difference {
                RowDifference::Created(_) => (&mut created, 1),
                RowDifference::Deleted(_) => (&mut deleted, -1),
                RowDifference::Updated { .. } => continue,
            };
            let row = difference.row();
            match row.schema.name {
                "services" => scopes.extend([RowScope::Service(row.id)]),
                "consumers" => scopes.extend([RowScope::Consumer(row.id)]),
                "routes" => routes_after = routes_after.saturating_add_signed(step),
                _ => {}
            }
        }
        created.extend((present.len("routes") == 0).then_some(RowScope::AllRoutes));
        deleted.extend((routes_after == 0).then_some(RowScope::AllRoutes));

        let rows = |entity: &'static str| {
            let changed = found.iter().map(RowDifference::row);
            present
                .rows(entity)
                .chain(changed.filter(move |row| row.schema.name == entity))
        };
        let named: HashSet<_> = rows("plugins")
            .flat_map(|row| named_entities(row))
            .collect();
        let anonymous = rows("consumers").filter(|row| {
            let mut names = row.name().into_iter().chain([row.id.to_string()]);
            names.any(|name| named.contains(&("consumers", name)))
        });
        Self {
            created,
            deleted,
            anonymous: anonymous.map(|row| row.id).collect(),
        }
    }

    fn scope(&self, row: &Row) -> RowScope {
        match (row.schema.name, parent(row, "consumers")) {
            ("routes", _) => RowScope::Route(row.id),
            ("services", _) => RowScope::Service(row.id),
            ("plugins", Some(consumer)) if !may_guard(row) => RowScope::Consumer(consumer),
            (entity, Some(consumer)) if GROUPS.contains(&entity) => {
                match self.anonymous.contains(&consumer) {
                    true => RowScope::AllRoutes,
                    false => RowScope::Consumer(consumer),
                }
            }
            (entity, _) => match (parent(row, "routes"), parent(row, "services")) {
                (Some(route), _) => RowScope::Route(route),
                (None, Some(service)) => RowScope::Service(service),
                _ if entity == "plugins" && may_guard(row) => RowScope::AllRoutes,
                _ => RowScope::Own(row.id),
            },
        }
    }

    fn stage(&self, difference: &RowDifference) -> SyncStage {
        let row = difference.row();
        let consumer = parent(row, "consumers").map(RowScope::Consumer);
        let is_unused = |absent: &HashSet<RowScope>| match self.scope(row) {
            RowScope::Own(_) => consumer.is_none(),
            RowScope::Route(_) | RowScope::Consumer(_) => false,
            scope => absent.contains(&scope) || consumer.is_some_and(|own| absent.contains(&own)),
        };
        let affects_routes = difference
            .versions()
            .any(|row| !matches!(self.scope(row), RowScope::Own(_) | RowScope::Consumer(_)));
        match difference {
            RowDifference::Created(_) if is_unused(&self.created) => SyncStage::Prepare,
            RowDifference::Deleted(_) if is_unused(&self.deleted) => SyncStage::CleanUp,
            _ if affects_routes => SyncStage::Routing,
            _ if consumer.is_some() => SyncStage::Consumers,
            _ => SyncStage::Prepare,
        }
    }
}

fn parent(row: &Row, entity: &str) -> Option<Uuid> {
    let mut parents = row.parents().into_iter();
    parents.find_map(|(name, id)| (name == entity).then_some(id))
}

/// Whether a plugin may decide who has access.
fn may_guard(row: &Row) -> bool {
    let known = row.name().and_then(|name| plugins::plugin(&name));
    known.is_none_or(|plugin| {
        plugin.is_custom() || plugin.can_reject() && plugin.purpose != Purpose::RateLimit
    })
}

/// Disjoint sets. Each scope leads to another one of its set, up to the set's root.
#[derive(Default)]
struct JoinedScopes(HashMap<RowScope, RowScope>);

impl JoinedScopes {
    fn root(&self, mut scope: RowScope) -> RowScope {
        while let Some(next) = self.0.get(&scope) {
            scope = *next;
        }
        scope
    }

    fn join(&mut self, one: RowScope, other: RowScope) {
        let (one, other) = (self.root(one), self.root(other));
        if one != other {
            self.0.insert(one, other);
        }
    }
}
