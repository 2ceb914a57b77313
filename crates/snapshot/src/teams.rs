//! Keeps a team's consumers to the team's routes.
//!
//! A team can create consumers and credentials by itself. If these worked on every route, it could
//! let itself into services that it may not even read.

use ahash::AHashSet;
use schema::EntityType;
use schema::types::Tags;
use troop_catalog::Catalog;
use troop_model::{Consumer, PluginRow, RbacRoleEntity, Route, Service, TEAM_TAG};
use troop_plugin::{ConfigView, Exchange, PhaseResult, Purpose, Reply};
use uuid::Uuid;

use crate::authentication::group_rules;
use crate::{RouteEntry, Snapshot};

/// The tags of the team roles that can change entities.
#[derive(Default)]
pub struct Teams(AHashSet<String>);

impl Teams {
    pub fn of(catalog: &Catalog) -> Self {
        let rows = catalog.rows(RbacRoleEntity::entity().name);
        let permissions = rows.filter_map(|row| row.typed::<RbacRoleEntity>());
        let of_teams = permissions.filter(|permission| {
            let mut actions = permission.actions.iter();
            permission.entity_type == TEAM_TAG
                && !permission.negative
                && actions.any(|action| action == "create" || action == "update")
        });
        Self(of_teams.map(|team| team.entity_id.clone()).collect())
    }

    /// The teams that own an entity with these tags.
    pub fn owners<'a>(&'a self, tags: Option<&'a Tags>) -> impl Iterator<Item = &'a str> {
        let tags = tags.into_iter().flat_map(|tags| tags.iter());
        let tags = tags.map(|tag| tag.0.as_str());
        tags.filter(|tag| self.0.contains(*tag))
    }

    /// The teams that own the route or service with this ID. `None` if there is no such entity.
    pub(crate) fn owners_of_scope(&self, id: Uuid, catalog: &Catalog) -> Option<Vec<String>> {
        let route = catalog.get("routes", &id);
        if self.0.is_empty() {
            return route.or(catalog.get("services", &id)).map(|_| Vec::new());
        }

        let route = route.and_then(|row| row.typed::<Route>());
        let service_id = route.as_ref().map_or(Some(id), |it| Some(it.service?.id));
        let service = service_id.and_then(|id| catalog.get("services", &id)?.typed::<Service>());
        if route.is_none() && service.is_none() {
            return None;
        }

        let of_route = self.owners(route.as_ref().and_then(|route| route.tags.as_ref()));
        let of_service = self.owners(service.as_ref().and_then(|service| service.tags.as_ref()));
        Some(of_route.chain(of_service).map(str::to_owned).collect())
    }
}

impl Snapshot {
    pub fn teams(&self) -> &Teams {
        &self.teams
    }

    /// Whether a consumer belongs to a team that doesn't own the route, and no plugin of the route
    /// decides about it with a list of allowed groups.
    pub fn excludes_team_of(&self, consumer: &Consumer, entry: &RouteEntry) -> bool {
        let owners = || self.teams.owners(consumer.tags.as_ref());
        if owners().next().is_none() {
            return false;
        }

        let service = entry.service.as_ref();
        let service_tags = service.and_then(|entry| entry.service.tags.as_ref());
        let of_route = self.teams.owners(entry.route.tags.as_ref());
        let mut of_route = of_route.chain(self.teams.owners(service_tags));
        !of_route.any(|team| owners().any(|own| own == team)) && !self.has_allow_list(entry)
    }

    fn has_allow_list(&self, entry: &RouteEntry) -> bool {
        let configuration: &dyn ConfigView = self;
        let planned = entry.plan.plugins.iter();
        planned
            .filter_map(|each| each.pick(None, &[]))
            .filter(|each| each.descriptor.group_rules.is_some())
            .filter_map(|each| configuration.get::<PluginRow>(each.id))
            .any(|row| group_rules(&row).is_some_and(|rules| !rules.allowed.is_empty()))
    }
}

impl RouteEntry {
    /// Whether one of the route's plugins asks for a credential.
    pub fn authenticates(&self) -> bool {
        let mut running = self
            .plan
            .plugins
            .iter()
            .filter_map(|each| each.pick(None, &[]));
        running.any(|each| matches!(each.descriptor.purpose, Purpose::Authentication(_)))
    }

    /// Rejects a consumer that is suspended, or belongs to another team. The team of an anonymous
    /// consumer doesn't matter, because the route's own plugin has chosen it.
    #[inline]
    pub fn check_consumer(&self, x: &Exchange) -> PhaseResult {
        match &x.authenticated.consumer {
            Some(consumer) if consumer.tags.is_some() => self.check_tagged_consumer(consumer, x),
            _ => Ok(()),
        }
    }

    fn check_tagged_consumer(&self, consumer: &Consumer, x: &Exchange) -> PhaseResult {
        if let Some(message) = consumer.suspension() {
            return Err(Reply::error(403, message).because("the consumer is suspended"));
        }
        if x.authenticated.credential.is_none() {
            return Ok(());
        }

        let snapshot = x.configuration.as_any().downcast_ref::<Snapshot>();
        let is_excluded = snapshot.is_some_and(|all| all.excludes_team_of(consumer, self));

        // A session can identify the client on a public route too.
        if !is_excluded || !self.authenticates() {
            return Ok(());
        }

        tracing::debug!(consumer = %consumer.id, "the consumer's team doesn't own the route");
        let reason = "the consumer belongs to a team that doesn't own this route, and no acl \
            allows it";
        Err(Reply::error(403, "You cannot consume this service").because(reason))
    }
}
