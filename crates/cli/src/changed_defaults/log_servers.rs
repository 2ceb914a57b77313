//! Changed defaults about how log records are sent.

use super::{ChangedDefault, Gateway};

pub(super) const DEFAULTS: &[ChangedDefault] = &[ChangedDefault {
    name: "log-endpoint-query",
    behavior: "http-log sends the query of its http_endpoint.",
    step: "Remove the query if the server must not get it.",
    affected: endpoints_with_query,
}];

fn endpoints_with_query(gateway: &Gateway<'_>) -> Vec<String> {
    gateway.plugins_where(&["http-log"], |plugin| {
        let endpoint = plugin.config["http_endpoint"].as_str();
        endpoint.is_some_and(|url| url.contains('?'))
    })
}
