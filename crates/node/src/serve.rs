//! Runs a node that has started: handles signals and reload requests, and shuts it down.

use std::io::IsTerminal;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{OptionFuture, join_all};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval_at};
use troop_admin::entities::usage;
use troop_admin::server;
use troop_plugin::Services;

use crate::allocator::{return_free_memory, return_free_memory_of_pool};
use crate::cluster::{self, RENEW_EVERY};
use crate::control::ReloadRequest;
use crate::log;
use crate::signals::{SignalAction, Signals};
use crate::start::Node;

/// How long to wait for requests to the Admin API and status API when the node stops.
const API_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

impl Node {
    /// Runs until the node is told to stop, then finishes in-flight requests. Returns whether no
    /// blocking work of the Admin API is left.
    pub async fn serve(mut self) -> bool {
        let control = self.control.take().map(|(control, server)| {
            let handle = server.handle();
            actix_rt::spawn(server);
            (control, handle)
        });
        let apis: Vec<_> = self
            .apis
            .drain(..)
            .map(server::AdminServer::start)
            .collect();
        actix_rt::spawn(return_free_memory());
        actix_rt::spawn(return_free_memory_of_pool());
        self.actors.spawn(return_free_memory());
        self.actors.spawn(return_free_memory_of_pool());
        if let Some(thread) = &self.limits_thread {
            thread.spawn(return_free_memory());
        }
        for api in &apis {
            api.thread().spawn(return_free_memory());
        }
        let mut renewal = interval_at(Instant::now() + RENEW_EVERY, RENEW_EVERY);
        let limit = loop {
            let order = tokio::select! {
                action = self.signals.next() => match action {
                    SignalAction::Stop => break Some(self.settings.stop_timeout()),
                    SignalAction::Quit => break self.settings.shutdown_timeout(),
                    SignalAction::Reload => None,
                    SignalAction::ReopenLogs | SignalAction::Ignored { .. } => {
                        minor(action, &self.services);
                        continue;
                    }
                },
                Some(order) = next(&mut self.orders) => Some(order),
                _ = renewal.tick() => {
                    self.renew_cluster_certificate();
                    continue;
                }
            };
            let (file, environment, done) = order.map_or_else(Default::default, |order| {
                (order.file, order.environment, Some(order.done))
            });
            reopen_logs(&self.services);
            let outcome = self.reload(file, &environment).await;
            let failed = &self.admin.node.last_reload_failed;
            failed.store(outcome.is_err(), Ordering::Relaxed);
            match &outcome {
                Ok(_) => tracing::info!("reloaded settings and certificates"),
                Err(error) => {
                    tracing::error!(%error, "reload failed")
                }
            }
            if let Some(done) = done {
                // the command may have been interrupted
                let _ = done.send(outcome.map_err(|error| error.to_string()));
            }
        };
        let stop_started = std::time::Instant::now();
        let seconds = limit.map_or("none".to_owned(), |limit| limit.as_secs_f64().to_string());
        tracing::info!(
            limit_seconds = seconds,
            "shutting down; waiting for in-flight requests"
        );
        // New connections are not accepted from here on: load balancers should know.
        self.admin.running.drain(true);
        let (signals, services, mut limit_of_apis) =
            (&mut self.signals, &self.services, API_SHUTDOWN_TIMEOUT);
        let force = async {
            next_stop(signals, services).await;
            limit_of_apis = Duration::ZERO;
        };
        let resigned = OptionFuture::from(self.controller.as_ref().map(|it| it.resign()));
        tokio::join!(self.proxy.stop(limit, force), resigned);
        self.redis.flush().await;
        let stopping = join_all(apis.into_iter().map(|api| api.stop(limit_of_apis)));
        let ended = tokio::select! {
            ended = stopping => ended.into_iter().all(|ended| ended),
            () = next_stop(&mut self.signals, &self.services) => false,
        };
        if !ended {
            tracing::warn!("requests to the Admin API that have not finished are canceled");
        }
        if let Some((_control, server)) = control {
            server.stop(true).await;
        }
        self.admin.audit.flush().await;
        usage::save_now(&self.admin, &self.save_usage).await;
        if let Some(limits) = &self.saved_limits {
            limits.finish().await;
        }
        let left = match limit {
            _ if limit_of_apis.is_zero() => Duration::ZERO,
            Some(limit) => limit.saturating_sub(stop_started.elapsed()),
            None => Duration::MAX,
        };
        tokio::select! {
            () = self.services.flush_logs(left) => {}
            () = next_stop(&mut self.signals, &self.services) => {
                tracing::warn!("stopping immediately; log records may be lost");
            }
        }
        if let Some(replication) = self.replication {
            if self.settings.cluster_ephemeral
                && let Err(error) = replication.leave().await
            {
                tracing::warn!(%error, "cannot leave the cluster; the other nodes will remove this \
                    one after cluster_forget_after");
            }
            replication.stop().await;
        }
        self.actors.stop();
        if let Some(thread) = &self.limits_thread {
            thread.stop();
        }
        // other threads still refer to it; unfinished work could hold it for a long time
        if ended {
            self.store.close();
        }
        ended
    }

    /// Issues a new certificate if this node has the cluster's secret.
    fn renew_cluster_certificate(&self) {
        let Some(tls) = self
            .tls
            .as_ref()
            .filter(|_| !self.settings.cluster_secret.is_empty())
        else {
            return;
        };
        let renewed = cluster::next(tls, &self.settings)
            .and_then(|[certificate, key, ca]| cluster::replace(tls, &certificate, &key, &ca));
        match renewed {
            Ok(()) => tracing::info!("renewed the certificate for connections to other nodes"),
            Err(error) => {
                tracing::error!(%error, "cannot renew the certificate for connections to other \
                    nodes; will retry tomorrow");
            }
        }
    }
}

/// Waits until a node that is stopping is told to stop again.
async fn next_stop(signals: &mut Signals, services: &Services) {
    loop {
        match signals.next().await {
            SignalAction::Stop => return,
            SignalAction::Quit | SignalAction::Reload => {
                tracing::info!("signal ignored: the gateway is stopping")
            }
            action => minor(action, services),
        }
    }
}

/// Handles signals that neither stop nor reload the node, also during a graceful shutdown, which
/// can take hours.
fn minor(action: SignalAction, services: &Services) {
    match action {
        // a terminal sends it when its size changes
        SignalAction::Ignored {
            signal: "SIGWINCH", ..
        } if std::io::stderr().is_terminal() => {}
        SignalAction::Ignored { signal, instead } => {
            tracing::info!(signal, instead, "signal ignored")
        }
        _ => {
            reopen_logs(services);
            tracing::info!("reopening log files");
        }
    }
}

fn reopen_logs(services: &Services) {
    services.files.reopen();
    log::reopen();
}

/// The next reload requested by a command.
async fn next(orders: &mut Option<mpsc::Receiver<ReloadRequest>>) -> Option<ReloadRequest> {
    match orders {
        Some(orders) => orders.recv().await,
        None => std::future::pending().await,
    }
}
