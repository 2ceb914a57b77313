//! What a route's traffic consists of, so that alerts use the words of its protocol.

use troop_catalog::{Catalog, Row};
use troop_model::{PluginRow, Route};
use troop_plugin::registry;

/// All of these are counted with HTTP statuses, but only the clients of `HttpRequest` get them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrafficUnit {
    HttpRequest,
    /// Most failures reach the client with 200, as an error of JSON-RPC or a tool's result.
    McpRequest,
    GrpcCall,
    Connection,
    UdpSession,
}

impl TrafficUnit {
    pub fn of(row: &Row, catalog: &Catalog) -> Self {
        let Some(route) = row.typed::<Route>() else {
            return Self::HttpRequest;
        };

        let has = |name: &str| route.protocols.iter().any(|own| own == name);
        if has("http") || has("https") {
            match serves_mcp(&route, catalog) {
                true => Self::McpRequest,
                false => Self::HttpRequest,
            }
        } else if route.is_http() {
            Self::GrpcCall
        } else if has("udp") {
            Self::UdpSession
        } else {
            Self::Connection
        }
    }

    pub fn noun(self) -> &'static str {
        match self {
            Self::HttpRequest | Self::McpRequest => "request",
            Self::GrpcCall => "call",
            Self::Connection => "connection",
            Self::UdpSession => "session",
        }
    }
}

/// Whether the route or its service has a plugin for MCP.
fn serves_mcp(route: &Route, catalog: &Catalog) -> bool {
    let of_route = catalog.children("plugins", "route", route.id);
    let services = route.service.iter();
    let of_service = services.flat_map(|key| catalog.children("plugins", "service", key.id));

    of_route
        .chain(of_service)
        .filter_map(|row| row.typed::<PluginRow>())
        .filter(|plugin| plugin.route.is_none_or(|key| key.id == route.id))
        .any(|plugin| plugin.enabled && registry::properties(&plugin.name).serves_mcp())
}
