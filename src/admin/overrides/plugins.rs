//! `/plugins/enabled` and the older path of plugins' schemas.

use serde_json::{Value, json};

use crate::admin::node::schemas;
use crate::admin::request::AdminRequest;
use crate::admin::response::{AdminResponse, AdminResult};
use crate::admin::table::{EndpointTable, handler};
use crate::plugin::Descriptor;

pub fn endpoints(table: &mut EndpointTable) {
    table.set("/plugins/enabled", "GET", handler(enabled));
    table.set("/plugins/schema/{name}", "GET", handler(schemas::plugin));
}

async fn enabled(call: AdminRequest) -> AdminResult {
    let names: Vec<&str> = call.context.plugins.iter().map(|p| p.name).collect();
    let mut body = json!({"enabled_plugins": names});
    if call.query.is_on("details") {
        let mut plugins = call.context.plugins.clone();
        plugins.sort_by_key(|plugin| plugin.listing);
        let described = plugins.into_iter().map(|plugin| {
            let mut described = json!({"name": plugin.name});
            add_details(&mut described, plugin);
            described
        });
        body["data"] = described.collect();
    }
    Ok(AdminResponse::ok(&body))
}

/// Adds what `?details=1` says about a plugin.
pub fn add_details(described: &mut Value, plugin: &Descriptor) {
    let (group, title) = plugin.listing.texts();
    described["group"] = group.into();
    described["title"] = title.into();
    described["dry_run"] = plugin.limits.is_some().into();
    described["restricts"] = plugin.restricts_access().into();
}
