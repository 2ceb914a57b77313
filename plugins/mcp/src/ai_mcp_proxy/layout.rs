//! Finds listeners whose sources are missing or identify callers in their place, and routes that a
//! whole tenant can use.

use std::sync::Arc;

use troop_model::PluginRow;
use troop_plugin::inner::{PluginRoute, RouteHandle};
use troop_plugin::lint::Mistake;
use troop_plugin::{ConfigView, Purpose, registry};
use uuid::Uuid;

use super::config::ProxyMode;
use super::discovery::{policy_of, sources_of};
use super::listener::sources::Source;
use super::other_plugins::{PluginScope, login_of};

/// The issuers of Entra ID's tokens, in versions 2 and 1.
const ENTRA_ISSUERS: [&str; 2] = [
    "https://login.microsoftonline.com/",
    "https://sts.windows.net/",
];

/// The findings for `troop config lint`.
pub fn mistakes(
    routes: &[PluginRoute],
    configuration: &(dyn ConfigView + 'static),
) -> Vec<(Uuid, Mistake)> {
    let logins = PluginScope::of_all(configuration, authenticates);
    let has_login = |route: &RouteHandle| logins.iter().any(|scope| scope.covers(route));
    let acls = PluginScope::of_all(configuration, |row| row.name == "acl");

    let mut mistakes = Vec::new();
    for route in routes {
        let Some(listener) = policy_of(route).filter(|own| own.config.mode.serves_clients()) else {
            continue;
        };
        let sources = sources_of(route, routes, configuration);
        let login = login_of(&route.0, configuration);

        let is_open = |source: &Arc<Source>| !source.policy.limits_tools_to_users(listener);
        if let Some(login) = &login
            && admits_entra_tenant(login)
            && !acls.iter().any(|scope| scope.covers(&route.0))
            && !listener.limits_tools_to_users(listener)
            && sources.iter().any(is_open)
        {
            mistakes.push((login.id, open_tenant()));
        }

        if listener.config.mode != ProxyMode::Listener {
            continue;
        }
        if sources.is_empty() {
            let tag = listener.config.server.tag.as_deref().unwrap_or_default();
            mistakes.push((listener.id, without_sources(tag)));
        }

        if has_login(&route.0) {
            continue;
        }

        for source in sources.iter().filter(|source| has_login(&source.route)) {
            if source.policy.restricts_callers() {
                mistakes.push((listener.id, login_behind_listener(&source.name)));
            }
        }
    }

    // A plugin can run on several routes.
    mistakes.sort_by_key(|(id, mistake)| (*id, mistake.problem.clone()));
    mistakes.dedup_by_key(|(id, mistake)| (*id, mistake.problem.clone()));
    mistakes
}

fn authenticates(row: &PluginRow) -> bool {
    registry::plugin(&row.name)
        .is_some_and(|plugin| matches!(plugin.purpose, Purpose::Authentication(_)))
}

/// Whether an MCP login is at Entra ID, and requires neither a known consumer nor a known group.
fn admits_entra_tenant(login: &PluginRow) -> bool {
    let config = &login.config;
    let servers = config["authorization_servers"].as_array();
    let mut issuers = servers.into_iter().flatten().filter_map(|url| url.as_str());
    let requires =
        |claim: &str, optional: &str| config[claim].is_array() && config[optional] != true;

    issuers.any(|url| ENTRA_ISSUERS.iter().any(|start| url.starts_with(start)))
        && !requires("consumer_claim", "consumer_optional")
        && !requires("consumer_groups_claim", "consumer_groups_optional")
}

fn open_tenant() -> Mistake {
    Mistake {
        rule: "mcp-open-tenant",
        problem: "accepts Entra ID's tokens without asking for a role".to_owned(),
        reason: "by default, Entra ID gives one to every user and guest of the tenant",
        fix: "set config.consumer_groups_claim to [roles], and add a consumer group for each role"
            .to_owned(),
    }
}

fn without_sources(tag: &str) -> Mistake {
    Mistake {
        rule: "mcp-no-sources",
        problem: format!("finds no source with the tag '{tag}'"),
        reason: "its clients get empty lists",
        fix: "correct config.server.tag, or give that tag to the plugins of its sources".to_owned(),
    }
}

fn login_behind_listener(source: &str) -> Mistake {
    Mistake {
        rule: "mcp-source-authentication",
        problem: format!("has no authentication, but its source '{source}' has"),
        reason: "lists can't follow that source's ACLs",
        fix: "put the authentication plugin on the listener's route".to_owned(),
    }
}
