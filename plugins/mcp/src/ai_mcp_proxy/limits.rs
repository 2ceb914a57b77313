//! Limits for tools and methods, counted by the whole cluster.

use std::sync::Arc;
use std::time::SystemTime;

use troop_kit::auth::id_text;
use troop_kit::limits::budget::{Budget, BudgetOptions, ReservedCost};
use troop_kit::limits::owner::counter_owner;
use troop_kit::limits::resets::{counted_credential, counted_id};
use troop_kit::limits::store::CounterStore;
use troop_plugin::limit_peaks::{LimitUse, PeakReporter};
use troop_plugin::{Env, Exchange};
use troop_runtime::services::printable::{end_of_wait, window_length};

use super::config::{LimitConfig, LimitIdentifier, PLUGIN_NAME};
use super::rights::Caller;
use crate::kit::error::{RpcError, RpcResult};

pub struct CallLimit {
    pub config: LimitConfig,
    budget: Budget,
    peaks: PeakReporter,
}

/// The limits that apply to a request. Without a caller, those of all groups.
pub fn applying<'a>(
    limits: &'a [CallLimit],
    method: &str,
    tool: &str,
    caller: Option<&Caller>,
) -> impl Iterator<Item = &'a CallLimit> {
    let candidates = limits.iter().filter(move |limit| {
        let config = &limit.config;
        let membership = config.consumer_group.as_deref().zip(caller);
        config.counted_method() == method
            && config.tool.as_deref().is_none_or(|own| own == tool)
            && membership.is_none_or(|(group, caller)| caller.is_in(group))
    });
    let others = candidates.clone();
    candidates.filter(move |limit| {
        caller.is_none()
            || !others
                .clone()
                .any(|other| other.config.replaces(&limit.config))
    })
}

impl LimitConfig {
    /// For the members of a group, its limit replaces the general one, and a lower one of another
    /// group.
    pub fn replaces(&self, other: &Self) -> bool {
        self.consumer_group.is_some()
            && self.counted_method() == other.counted_method()
            && (&self.tool, self.window_size) == (&other.tool, other.window_size)
            && (other.consumer_group.is_none()
                || self.identifier == other.identifier && self.limit > other.limit)
    }
}

impl CallLimit {
    pub fn new(config: &LimitConfig, env: &Env) -> Self {
        let namespace = format!("{} {}", counter_owner(env).plugin, config.counter_name());
        let options = BudgetOptions {
            plugin: PLUGIN_NAME,
            namespace: &namespace,
            store: CounterStore::Cluster(Arc::clone(&env.services)),
            limit: config.limit,
            window_seconds: config.window_size,
            is_sliding: false,
        };
        Self {
            config: config.clone(),
            budget: Budget::new(options, &env.services),
            peaks: PeakReporter::new(env),
        }
    }

    /// `called_tool` is the name for the error, if the limit is for one tool.
    pub async fn reserve(&self, x: &Exchange, called_tool: &str) -> RpcResult<ReservedCost> {
        let now = SystemTime::now().into();
        let reserved = self.budget.reserve(self.client(x), 1, now).await;
        self.report_use(x, reserved.as_ref().map_or(0, |own| own.balance.remaining));
        reserved.map_err(|balance| self.exceeded(called_tool, balance.reset))
    }

    fn report_use(&self, x: &Exchange, remaining: u64) {
        let config = &self.config;
        let found = LimitUse {
            used: config.limit.saturating_sub(remaining) as f64,
            limit: config.limit as f64,
            window_seconds: config.window_size,
            unit: config.tool.as_deref().unwrap_or(config.counted_method()),
        };
        self.peaks.report(x, found);
    }

    fn client(&self, x: &Exchange) -> String {
        let consumer = &x.authenticated.consumer;
        match (self.config.identifier, consumer, counted_credential(x)) {
            (None, ..) => String::new(),
            (Some(LimitIdentifier::Consumer), Some(consumer), _) => {
                id_text(counted_id(&*x.configuration, consumer.id))
            }
            (Some(LimitIdentifier::Ip), ..) | (_, _, None) => x.client.network().to_string(),
            (_, _, Some(credential)) => format!("credential {credential}"),
        }
    }

    fn exceeded(&self, called_tool: &str, seconds: u64) -> RpcError {
        let LimitConfig {
            limit,
            window_size,
            tool,
            ..
        } = &self.config;
        let counted = match tool {
            Some(_) => called_tool,
            None => self.config.counted_method(),
        };
        let (window, end) = (
            window_length(*window_size),
            end_of_wait(seconds, SystemTime::now()),
        );
        let message =
            format!("Rate limit exceeded for {counted}: {limit} per {window}. Try again {end}.");
        RpcError::for_model(429, message).with_header("Retry-After", seconds.to_string())
    }
}
