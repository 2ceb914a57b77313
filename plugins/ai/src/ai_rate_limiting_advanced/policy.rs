//! Which requests a policy applies to, and which of its counters they use.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use troop_kit::limits::{self, Identifier};
use troop_model::{Consumer, ConsumerGroup};
use troop_plugin::Exchange;

use super::config::{Config, MatchConfig, PolicyLimit};
use crate::kit::llm::config::PROVIDERS;

/// An entry of `policies` or `llm_providers`.
pub struct Policy {
    pub id: Option<String>,
    /// For headers: `policy-1`, or the provider.
    pub label: String,
    /// Names the counters. It doesn't depend on the order of policies.
    pub identity: String,
    pub conditions: Vec<PolicyCondition>,
    pub limits: Vec<PolicyLimit>,
    pub is_sliding: bool,
    /// Whether clients may send requests whose tokens can't be counted, and so avoid the limits.
    allows_uncounted: bool,
}

pub struct PolicyCondition {
    pub subject: MatchSubject,
    key: Option<String>,
    /// Empty for any.
    pub values: Vec<String>,
    pub partitions: bool,
}

#[derive(PartialEq)]
pub enum MatchSubject {
    Consumer,
    Group,
    Header,
    Address(Vec<IpNet>),
    Path,
    Model,
    Provider,
    /// An `identifier` other than `consumer`, for `llm_providers`. It matches all requests.
    Identifier(String),
}

/// Whose budgets are looked for.
pub struct BudgetClient<'a> {
    pub consumer: Option<&'a Consumer>,
    pub groups: Vec<Arc<ConsumerGroup>>,
    /// `None` stands for any request of the consumer.
    pub request: Option<&'a Exchange>,
}

/// How many of the requests that a summary speaks of meet a condition. The fewest come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Coverage {
    Never,
    Sometimes,
    Always,
}

/// The policies of a configuration, or what is wrong with them.
pub fn policies(config: &Config) -> Result<Vec<Policy>, String> {
    let allows_uncounted = config
        .allow_uncounted
        .as_ref()
        .is_some_and(|kinds| !kinds.is_empty());

    let mut all = Vec::new();
    for (at, policy) in config.policies.iter().flatten().enumerate() {
        let conditions = policy.conditions.as_deref().unwrap_or_default();
        let described = conditions.iter().map(|each| {
            schema::json!([each.kind, each.key, each.values, each.partition_by]).to_string()
        });
        all.push(Policy {
            id: policy.id.clone(),
            label: format!("policy-{}", at + 1),
            identity: policy.id.clone().unwrap_or_else(|| described.collect()),
            conditions: conditions
                .iter()
                .map(PolicyCondition::new)
                .collect::<Result<_, _>>()?,
            limits: policy.limits.clone(),
            is_sliding: policy.window_type.as_deref() != Some("fixed"),
            allows_uncounted,
        });
    }
    for provider in config.llm_providers.iter().flatten() {
        if provider.limit.len() != provider.window_size.len() {
            return Err("You must provide the same number of windows and limits".to_owned());
        }
        let pairs = provider.limit.iter().zip(&provider.window_size);
        let limits = pairs.map(|(limit, seconds)| PolicyLimit {
            limit: *limit,
            window_size: *seconds,
            tokens_count_strategy: Some(config.tokens_count_strategy.clone()),
        });
        let named = PolicyCondition {
            subject: MatchSubject::Provider,
            key: None,
            values: vec![provider.name.clone()],
            partitions: true,
        };
        all.push(Policy {
            id: None,
            label: provider.name.clone(),
            identity: format!("llm_providers {}", provider.name),
            conditions: vec![named, PolicyCondition::of_identifier(config)],
            limits: limits.collect(),
            is_sliding: config.window_type.as_deref() != Some("fixed"),
            allows_uncounted,
        });
    }
    Ok(all)
}

impl Policy {
    /// The start of the client's counter name. `None` if the policy doesn't apply to it.
    pub fn client_counter(&self, client: &BudgetClient<'_>) -> Option<String> {
        let mut counter = String::new();
        for condition in &self.conditions {
            let value = condition.client_value(client)?;
            condition.add_to(&mut counter, &value);
        }
        Some(counter)
    }

    /// The whole name. `None` if the policy doesn't apply to this model.
    pub fn model_counter(&self, start: &str, provider: &str, model: &str) -> Option<String> {
        let mut counter = start.to_owned();
        for condition in &self.conditions {
            match condition.subject {
                MatchSubject::Provider => {
                    condition.add_to(&mut counter, condition.accept(provider)?)
                }
                MatchSubject::Model => {
                    condition.add_to(&mut counter, condition.accept(&model_name(model))?)
                }
                _ => {}
            }
        }
        Some(counter)
    }

    /// Whether the policy applies to a client's requests to a model. `may_be_anyone` is true if the
    /// client stands for all consumers, and `model` is `None` if clients choose it.
    pub fn coverage(
        &self,
        client: &BudgetClient<'_>,
        may_be_anyone: bool,
        provider: &str,
        model: Option<&str>,
    ) -> Coverage {
        let always_if = |matches: bool| match matches {
            true => Coverage::Always,
            false => Coverage::Never,
        };
        let of_conditions = self.conditions.iter().map(|condition| {
            match (&condition.subject, model) {
                // Without values, all clients match, except that a group needs a member.
                (subject, _) if condition.values.is_empty() && *subject != MatchSubject::Group => {
                    Coverage::Always
                }
                (MatchSubject::Consumer | MatchSubject::Group, _) if !may_be_anyone => {
                    always_if(condition.client_value(client).is_some())
                }
                (MatchSubject::Provider, _) => always_if(condition.accept(provider).is_some()),
                (MatchSubject::Model, Some(name)) => {
                    always_if(condition.accept(&model_name(name)).is_some())
                }
                _ => Coverage::Sometimes,
            }
        });

        let at_best = match self.allows_uncounted {
            true => Coverage::Sometimes,
            false => Coverage::Always,
        };
        of_conditions.fold(at_best, Coverage::min)
    }

    pub fn condition(&self, subject: &MatchSubject) -> Option<&PolicyCondition> {
        self.conditions
            .iter()
            .find(|condition| condition.subject == *subject)
    }
}

impl PolicyCondition {
    fn new(config: &MatchConfig) -> Result<Self, String> {
        let mut values = config.values.clone().unwrap_or_default();
        let subject = match (&*config.kind, config.key.as_deref()) {
            ("consumer", None | Some("id" | "username" | "custom_id")) => MatchSubject::Consumer,
            ("consumer_group", None | Some("id" | "name")) => MatchSubject::Group,
            ("header", Some(_)) => MatchSubject::Header,
            ("ip", None) => {
                let networks = values.iter().map(|value| network(value));
                MatchSubject::Address(networks.collect::<Result<_, _>>()?)
            }
            ("path", None) => MatchSubject::Path,
            ("model", None) => {
                values = values.iter().map(|name| model_name(name)).collect();
                MatchSubject::Model
            }
            ("provider", None) => match values
                .iter()
                .find(|name| !PROVIDERS.contains(&name.as_str()))
            {
                Some(name) => return Err(format!("'{name}' is not a provider")),
                None => MatchSubject::Provider,
            },
            (kind, Some(key)) => return Err(format!("a match of type {kind} has no key '{key}'")),
            (kind, None) => return Err(format!("a match of type {kind} needs a key")),
        };
        Ok(Self {
            subject,
            key: config.key.clone(),
            values,
            partitions: config.partition_by == Some(true),
        })
    }

    fn of_identifier(config: &Config) -> Self {
        let key = match &*config.identifier {
            "header" => config.header_name.as_deref().map(str::to_owned),
            "path" => config.path.as_deref().map(str::to_owned),
            _ => None,
        };
        let subject = match &*config.identifier {
            "consumer" => MatchSubject::Consumer,
            other => MatchSubject::Identifier(other.to_owned()),
        };
        Self {
            subject,
            key,
            values: Vec::new(),
            partitions: true,
        }
    }

    fn accept<'a>(&self, value: &'a str) -> Option<&'a str> {
        (self.values.is_empty() || self.values.iter().any(|listed| listed == value))
            .then_some(value)
    }

    /// With its length, so that no value can pass for several.
    fn add_to(&self, counter: &mut String, value: &str) {
        if self.partitions {
            counter.push_str(&format!("{}:{value}", value.len()));
        }
    }

    /// The ID, if the entity with this ID and this name matches.
    fn accept_entity(&self, id: String, name: Option<&str>) -> Option<String> {
        let has_id = matches!(self.key.as_deref(), None | Some("id")) && self.accept(&id).is_some();
        let has_name =
            self.key.as_deref() != Some("id") && self.accept(name.unwrap_or_default()).is_some();
        (has_id || has_name).then_some(id)
    }

    /// What has matched. Empty for conditions that are decided later.
    fn client_value(&self, client: &BudgetClient<'_>) -> Option<String> {
        let key = self.key.as_deref().unwrap_or_default();
        match (&self.subject, client.request) {
            (MatchSubject::Model | MatchSubject::Provider, _) => Some(String::new()),
            (MatchSubject::Consumer, request) => match client.consumer {
                Some(consumer) => {
                    let name = if key == "custom_id" {
                        &consumer.custom_id
                    } else {
                        &consumer.username
                    };
                    self.accept_entity(consumer.id.to_string(), name.as_deref())
                }
                None => request.filter(|_| self.values.is_empty()).map(caller),
            },
            (MatchSubject::Group, _) => {
                let mut groups = client.groups.iter();
                groups
                    .find_map(|group| self.accept_entity(group.id.to_string(), Some(&*group.name)))
            }
            (_, None) => (!self.partitions).then(String::new),
            (MatchSubject::Header, Some(x)) => {
                // requests without the header share a budget
                let values = x.request.headers.get_all(key).map(String::from_utf8_lossy);
                let mut values = values.chain(["".into()]);
                values.find_map(|value| self.accept(&value).map(str::to_owned))
            }
            (MatchSubject::Address(networks), Some(x)) => {
                let ip = x.client.ip.to_canonical();
                let is_listed =
                    networks.is_empty() || networks.iter().any(|network| network.contains(&ip));
                is_listed.then(|| limits::address(x).to_string())
            }
            (MatchSubject::Path, Some(x)) if self.values.is_empty() => Some(x.path.clone()),
            // by prefix, like routes, or a client could add something to the path
            (MatchSubject::Path, Some(x)) => self
                .values
                .iter()
                .find(|path| x.path.starts_with(path.as_str()))
                .cloned(),
            (MatchSubject::Identifier(kind), Some(x)) => {
                let value = match kind.as_str() {
                    "ip" => Some(limits::address(x).to_string()),
                    "credential" => x
                        .authenticated
                        .credential
                        .as_ref()
                        .map(|found| found.id.clone()),
                    "service" => x.service.as_ref().map(|service| service.id.to_string()),
                    "header" => x.request.headers.get_str(key).map(str::to_owned),
                    "path" => (x.path == key).then(|| key.to_owned()),
                    _ => client.groups.first().map(|group| group.id.to_string()),
                };
                Some(value.map_or_else(|| caller(x), |value| format!("{kind}={value}")))
            }
        }
    }
}

/// One spelling for names that servers such as Ollama take for the same model.
fn model_name(name: &str) -> String {
    name.to_lowercase().trim_end_matches(":latest").to_owned()
}

/// The consumer, or else the credential, or else the address.
fn caller(x: &Exchange) -> String {
    match limits::consumer(x) {
        Identifier::Text(credential) => format!("credential={credential}"),
        other => other.to_string(),
    }
}

fn network(text: &str) -> Result<IpNet, String> {
    let address = text.parse::<IpAddr>().map(IpNet::from);
    address
        .or_else(|_| text.parse::<IpNet>())
        .map_err(|_| format!("'{text}' is not an IP address or range"))
}
