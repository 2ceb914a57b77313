//! Elects the leader with a Lease. The cluster's gossip can't, as it would allow a leader on each
//! side of a partition, and nodes with PostgreSQL have none.
//!
//! Clocks are never compared: a Lease has expired when this node has seen no change of it for its
//! duration. The leader stops after two thirds of that time without a renewal.

use std::time::Duration;

use http::Method;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::ControllerContext;
use super::api::{ApiError, collection_path, metadata};

const API_VERSION: &str = "coordination.k8s.io/v1";

pub struct Election<'a> {
    context: &'a ControllerContext,
    /// This node's name in the Lease.
    identity: String,
    collection: String,
    path: String,
    /// How often the Lease is renewed or checked.
    interval: Duration,
    /// The version of the Lease while another node holds it, and when it was first seen.
    observed: Option<(String, Instant)>,
    /// When the last successful renewal began, if this node may hold the Lease.
    renewed: Option<Instant>,
}

impl<'a> Election<'a> {
    pub fn new(context: &'a ControllerContext) -> Self {
        let node = &context.node.admin.node;
        let collection = collection_path(API_VERSION, &context.options.own_namespace, "leases");
        Self {
            context,
            identity: format!("{}_{}", node.name(), node.id),
            path: format!("{collection}/{}", context.lease_name),
            collection,
            interval: context.failover_timeout / 5,
            observed: None,
            renewed: None,
        }
    }

    /// Waits until this node holds the Lease.
    pub async fn win(&mut self) {
        let mut obstacle = None;
        loop {
            // A node that lacks part of the configuration can't tell what to change.
            if let Some(reason) = self.context.node.admin.running.outdated() {
                tracing::debug!(reason, "not competing for the Lease");
                sleep(self.interval).await;
                continue;
            }

            match self.claim().await {
                Ok(true) => return,
                Ok(false) => {
                    // Another node leads, so updates no longer depend on this one.
                    obstacle = None;
                    *self.context.failing_update.lock() = None;
                }
                Err(error) => {
                    if obstacle.is_none() {
                        obstacle = Some(self.context.obstacle("can't use its Lease", &error));
                        tracing::warn!(%error, "cannot use the Lease; will retry");
                    }
                    self.context.stop_awaiting_routes();
                }
            }
            sleep(self.interval).await;
        }
    }

    /// Renews the Lease for as long as this node may lead. Returns why it no longer may.
    pub async fn hold(&mut self) -> String {
        let mut failure = "the API server doesn't respond".to_owned();
        while let Some(renewed) = self.renewed {
            let deadline = renewed + self.context.failover_timeout * 2 / 3;
            let renewal = async {
                sleep(self.interval).await;
                self.claim().await
            };
            match timeout_at(deadline, renewal).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => failure = error.to_string(),
                Err(_) => return format!("cannot renew the Lease: {failure}"),
            }

            if let Some(reason) = self.context.node.admin.running.outdated() {
                return reason;
            }
        }
        "another node holds the Lease".to_owned()
    }

    /// Gives the Lease up if this node has it, so that others needn't wait until it expires.
    pub async fn release(&mut self) {
        if self.renewed.take().is_none() {
            return;
        }

        let api = &self.context.api;
        let release = async {
            if let Some(mut lease) = api.get(&self.path).await?
                && holder(&lease) == self.identity
            {
                lease["spec"]["holderIdentity"] = "".into();
                api.write(Method::PUT, &self.path, &lease).await?;
            }
            Ok(())
        };
        let released = timeout(self.interval, release).await;
        if let Err(error) = released.unwrap_or(Err(ApiError::Timeout(self.interval))) {
            tracing::info!(%error, "cannot release the Lease; it will expire");
        }
    }

    /// Takes or renews the Lease, unless another node holds it. Returns whether this node does.
    async fn claim(&mut self) -> Result<bool, ApiError> {
        let (context, started) = (self.context, Instant::now());
        let written = match context.api.get(&self.path).await? {
            Some(lease) if self.is_held_by_another(&lease) => {
                self.renewed = None;
                return Ok(false);
            }
            // The Lease keeps its version, so only one of several candidates succeeds.
            Some(lease) => {
                context
                    .api
                    .write(Method::PUT, &self.path, &self.claimed(&lease))
                    .await
            }
            None => {
                let lease = self.claimed(&json!({"metadata": {"name": context.lease_name}}));
                context
                    .api
                    .write(Method::POST, &self.collection, &lease)
                    .await
            }
        };

        match written {
            Ok(_) => {
                self.renewed = Some(started);
                Ok(true)
            }
            Err(error) if error.status() == Some(409) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn is_held_by_another(&mut self, lease: &Value) -> bool {
        if holder(lease).is_empty() || holder(lease) == self.identity {
            return false;
        }

        let version = metadata(lease, "resourceVersion");
        match &self.observed {
            Some((known, since)) if known == version => {
                let seconds = lease["spec"]["leaseDurationSeconds"].as_u64();
                since.elapsed() < seconds.map_or(self.context.failover_timeout, Duration::from_secs)
            }
            known => {
                // The leader is alive, so there may just be no Ingress yet.
                if known.is_some() {
                    self.context.stop_awaiting_routes();
                }
                self.observed = Some((version.to_owned(), Instant::now()));
                true
            }
        }
    }

    /// The Lease with this node as its holder.
    fn claimed(&self, lease: &Value) -> Value {
        let (spec, now) = (&lease["spec"], json!(MicroTime(Timestamp::now())));
        let seconds = self.context.failover_timeout.as_secs_f64().ceil() as u64;
        let transitions = spec["leaseTransitions"].as_u64();
        let (acquired, transitions) = match holder(lease) == self.identity {
            true => (&spec["acquireTime"], transitions.unwrap_or(0)),
            false => (&now, transitions.map_or(0, |count| count.saturating_add(1))),
        };

        json!({
            "apiVersion": API_VERSION,
            "kind": "Lease",
            "metadata": lease["metadata"],
            "spec": {
                "holderIdentity": self.identity,
                "leaseDurationSeconds": seconds,
                "acquireTime": acquired,
                "renewTime": now,
                "leaseTransitions": transitions,
            },
        })
    }
}

fn holder(lease: &Value) -> &str {
    lease["spec"]["holderIdentity"].as_str().unwrap_or_default()
}
