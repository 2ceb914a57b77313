//! `POST /reachability`: whether the node can connect to a service that doesn't exist yet.
//!
//! The request must contain what the user could also send to `POST /services`, and is checked in
//! the same way. So nobody can find out more about the network than by creating services. Few
//! connections per minute and their log messages keep this from being a faster way to scan it.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use actix_web::http::Method;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::admin::draft::DraftNode;
use crate::admin::minute_limit::MinuteLimit;
use crate::admin::request::AdminRequest;
use crate::admin::response::{AdminResponse, AdminResult};
use crate::admin::table::{Endpoint, EndpointTable, handler};
use crate::model::Service;
use crate::services::counters::Moment;
use crate::services::network::{Network, TlsServer};

/// How long to wait for a connection.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Keeps users from scanning a network.
const CHECKED: MinuteLimit = MinuteLimit {
    message: "too many services checked within a minute; try again later",
    max: 60,
};
/// How many connections are tried at the same time. Others are rejected.
static CONNECTIONS: Semaphore = Semaphore::const_new(8);

/// `table` must already have the endpoints of services.
pub fn endpoints(table: &mut EndpointTable) {
    if let Some((services, _)) = table.find("/services") {
        let services = services.clone();
        table.set(
            "/reachability",
            "POST",
            handler(move |call| check(call, services.clone())),
        );
    }
}

async fn check(mut call: AdminRequest, services: Endpoint) -> AdminResult {
    if let Some(user) = &call.user {
        user.authorize(&Method::POST, &services.pattern, &Vec::new(), &call.catalog)?;
    }
    let create = services
        .handler(&Method::POST)
        .ok_or_else(AdminResponse::method_not_allowed)?;
    let by = call.sender();
    let draft = DraftNode::editable(&call.context, &call.context.schemas);
    let context = std::mem::replace(&mut call.context, Arc::clone(&draft.context));
    create(call).await?;
    let created = draft.changes().into_iter().filter_map(|row| row.after);
    let service = created.filter_map(|row| row.typed::<Service>()).next();
    let service = service.ok_or_else(AdminResponse::unexpected)?;
    let host: &str = &service.host;
    if let Some(upstream) = draft.context.catalog.load().find("upstreams", "name", host) {
        let health = context.health.balancer(upstream.id);
        let problem = (!health.is_some_and(|health| health.healthy))
            .then(|| format!("the upstream {host} has no healthy target"));
        return Ok(outcome(problem, None));
    }
    if service.protocol == "udp" {
        let message = "services with the protocol udp have no connections to check";
        return Err(AdminResponse::message(400, message));
    }
    let (counters, now) = (&context.services.counters, Moment::from(SystemTime::now()));
    CHECKED.check(counters, &by, now)?;
    CHECKED.count(counters, &by, now);
    tracing::info!(
        by,
        host,
        port = service.port,
        "connecting to a service that may be created"
    );
    let Ok(_permit) = CONNECTIONS.try_acquire() else {
        let message = "too many connections are being checked; try again";
        return Err(AdminResponse::message(429, message));
    };
    let start = Instant::now();
    let problem = match timeout(TIMEOUT, connect(&context.services.network, &service)).await {
        Ok(Ok(())) => None,
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
            Some(format!("port {} refuses connections", service.port))
        }
        Ok(Err(error)) if is_not_tls(&error) => Some(format!(
            "port {} doesn't use TLS; try http://",
            service.port
        )),
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some(format!("no connection within {} s", TIMEOUT.as_secs())),
    };
    Ok(outcome(problem, Some(start.elapsed())))
}

/// Opens a connection and closes it again. For protocols with TLS, includes the handshake.
async fn connect(network: &Network, service: &Service) -> io::Result<()> {
    let address = network.resolve(&service.host, service.port).await?;
    let has_tls = matches!(&*service.protocol, "https" | "grpcs" | "tls");
    let tls = has_tls.then(|| TlsServer {
        name: service.host.trim_matches(['[', ']']).to_owned(),
        verify: false,
    });
    let ip = address.ip().to_string();
    network
        .connect(&ip, address.port(), tls.as_ref())
        .await
        .map(drop)
}

fn is_not_tls(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(rustls::Error::InvalidMessage(_)))
}

fn outcome(problem: Option<String>, took: Option<Duration>) -> AdminResponse {
    let milliseconds = took.map_or(Value::Null, |took| (took.as_millis() as u64).into());
    AdminResponse::ok(&json!({
        "reachable": problem.is_none(),
        "problem": problem,
        "milliseconds": milliseconds,
    }))
}
