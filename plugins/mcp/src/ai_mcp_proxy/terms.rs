//! What a configuration means for the clients of its route, for lists and explanations.

use schema::Value;
use troop_model::{PluginRow, grouped};
use troop_plugin::{AccessTerms, ConfigView, Plugin};
use troop_runtime::services::counters::Period;

use super::AiMcpProxy;

pub fn of(config: &Value, configuration: &(dyn ConfigView + 'static)) -> AccessTerms {
    let mut terms = AccessTerms::default();
    let mode = config["mode"].as_str().unwrap_or_default();
    if mode == "conversion-only" {
        // Clients call this route as a REST API, to which the rules for tools don't apply.
        return terms;
    }
    terms.closed = (mode == "upstream-server").then_some("only through MCP listeners");
    terms.responds = matches!(mode, "listener" | "conversion-listener");

    // The rules of a listener's sources apply to its clients too.
    let mut sources = Vec::new();
    if let ("listener", Some(tag)) = (mode, config["server"]["tag"].as_str()) {
        sources = configuration.all::<PluginRow>();
        sources.retain(|row| is_source(row, tag));
        sources.sort_by_key(|row| row.id);
    }
    let mut configs = vec![config];
    configs.extend(sources.iter().map(|row| &row.config));

    let has_acls = configs.iter().any(|config| has_acls(config));
    terms.restriction = has_acls.then(|| "MCP ACLs".to_owned());

    let mut limits = configs
        .iter()
        .flat_map(|config| items(&config["rate_limiting"]["limits"]));
    let first = limits.next().map(describe_limit);
    terms.limit = first.map(|first| match limits.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    });
    terms
}

fn is_source(row: &PluginRow, tag: &str) -> bool {
    let mode = row.config["mode"].as_str().unwrap_or_default();
    let mut tags = row.tags.iter().flat_map(|tags| tags.iter());
    row.enabled
        && row.name == AiMcpProxy::NAME
        && !matches!(mode, "listener" | "passthrough-listener")
        && tags.any(|own| own.0 == tag)
}

fn has_acls(config: &Value) -> bool {
    let lists = ["tools", "prompts", "resources"].into_iter();
    let of_entries = lists.flat_map(|list| items(&config[list]).map(|entry| &entry["acl"]));
    let mut acls = items(&config["default_acl"]).chain(of_entries);
    acls.any(|acl| acl["allow"].is_array() || items(&acl["deny"]).next().is_some())
}

/// `5/h for search`, or `100 in 30 s for all tools`.
fn describe_limit(limit: &Value) -> String {
    let counted = match (limit["tool"].as_str(), limit["method"].as_str()) {
        (Some(tool), _) => tool,
        (None, None | Some("tools/call")) => "all tools",
        (None, Some(method)) => method,
    };

    let (calls, window) = (grouped(&limit["limit"]), &limit["window_size"]);
    let mut periods = Period::ALL.into_iter();
    match periods.find(|period| window.as_u64() == Some(period.seconds())) {
        Some(period) => format!("{calls}/{} for {counted}", period.unit()),
        None => format!("{calls} in {} s for {counted}", grouped(window)),
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
