//! What limits and restricts the clients of a route, in words.
//!
//! A summary must not show a protection that a client it speaks of doesn't get. So a limit that
//! only some clients, tools or models have is *partial*: it is listed, but the route doesn't count
//! as limited. If a route lets clients without credentials in as its anonymous consumer, what
//! counts is what applies to that consumer.

use schema::Object;
use troop_model::{PluginRow, Route};
use troop_plugin::limits::LimitedClient;
use troop_plugin::{Descriptor, Purpose, summary};

use crate::analysis::effective::EffectivePlugins;

/// How many of a route's `sources` a summary names.
const MAX_SOURCES: usize = 3;

const FOR_ANONYMOUS: &str = " for anonymous clients";
const FOR_OTHERS: &str = " for other clients";

/// The limits that a plugin puts on requests, tokens, costs or calls.
pub struct RouteLimit<'a> {
    pub plugin: &'a PluginRow,
    /// `5/min per consumer`
    pub summary: String,
    /// Whether it only applies to some clients, tools or models. The summary then says so.
    pub is_partial: bool,
}

impl RouteLimit<'_> {
    fn is_same_as(&self, other: &Self) -> bool {
        self.plugin.id == other.plugin.id && self.summary == other.summary
    }
}

impl EffectivePlugins {
    /// What limits the number of requests; `None` if nothing does, or only partial limits do.
    pub fn rate_limit(&self) -> Option<String> {
        let complete = self.limits().into_iter().filter(|limit| !limit.is_partial);
        let summaries: Vec<_> = complete.map(|limit| limit.summary).collect();
        (!summaries.is_empty()).then(|| summaries.join("; "))
    }

    /// All limits, with the partial ones last.
    pub fn limits(&self) -> Vec<RouteLimit<'_>> {
        let mut limits = match &self.anonymous {
            Some(anonymous) => merge_limits(anonymous.own_limits(), self.own_limits()),
            None => self.own_limits(),
        };
        limits.sort_by_key(|limit| limit.is_partial);
        limits
    }

    /// The limits of the running plugins, without regard to the anonymous consumer.
    fn own_limits(&self) -> Vec<RouteLimit<'_>> {
        let mut limits = Vec::new();
        for (plugin, descriptor) in self.descriptors() {
            if descriptor.purpose == Purpose::RateLimit && descriptor.client_terms.is_none() {
                limits.extend(
                    self.summary_of(plugin, descriptor)
                        .map(|summary| RouteLimit {
                            plugin,
                            summary,
                            is_partial: false,
                        }),
                );
            }
        }
        limits.extend(self.declared_limits());
        limits
    }

    /// The limits that plugins declare in their terms.
    fn declared_limits(&self) -> impl Iterator<Item = RouteLimit<'_>> {
        self.terms.iter().flat_map(|(row, terms)| {
            let plugin: &PluginRow = row;
            let complete = terms.limit.iter().map(|summary| (summary, false));
            let partial = terms.partial_limits.iter().map(|summary| (summary, true));
            complete
                .chain(partial)
                .map(move |(summary, is_partial)| RouteLimit {
                    plugin,
                    summary: summary.clone(),
                    is_partial,
                })
        })
    }

    /// What one of these plugins does here. Without a consumer, limits count by IP address.
    pub fn summary_of(&self, row: &PluginRow, descriptor: &Descriptor) -> Option<String> {
        let is_limit = descriptor.purpose == Purpose::RateLimit;
        if is_limit && descriptor.client_terms.is_some() {
            let own = self.declared_limits();
            let own = own.filter(|limit| limit.plugin.id == row.id);
            let summaries: Vec<_> = own.map(|limit| limit.summary).collect();
            return Some(match summaries.is_empty() {
                true => "none of its limits applies".to_owned(),
                false => summaries.join("; "),
            });
        }

        let mut config = row.config.as_object()?.clone();
        if is_limit && !self.may_identify() {
            count_by_address(descriptor, &mut config);
        }
        Some(summary::of(descriptor, &config))
    }

    /// Whether a plugin only lets in the addresses on a list. If the route has an anonymous
    /// consumer, that must be true for it.
    pub fn has_allow_list(&self) -> bool {
        let plugins = self.anonymous.as_deref().unwrap_or(self);
        let mut running = plugins.descriptors();
        running.any(|(row, plugin)| (plugin.has_allow_list)(&row.config))
    }

    /// The plugins that keep some clients out although that isn't their `Purpose`, and how.
    pub fn declared_restrictions(&self) -> impl Iterator<Item = (&PluginRow, &str)> {
        let terms = self.terms.iter();
        terms.filter_map(|(row, terms)| Some((&**row, terms.restriction.as_deref()?)))
    }

    /// How plugins keep some clients out, other than by asking for credentials.
    pub(super) fn restrictions(&self) -> Vec<String> {
        let mut texts = Vec::new();
        let anonymous = self.anonymous.as_deref();
        for (row, text) in anonymous.into_iter().flat_map(Self::restricting) {
            if !self.runs(row) {
                texts.push(text + FOR_ANONYMOUS);
            }
        }

        for (row, mut text) in self.restricting() {
            if anonymous.is_some_and(|anonymous| !anonymous.runs(row)) {
                text.push_str(FOR_OTHERS);
            } else if self.has_exceptions(row) {
                text.push_str(" (differs for some consumers)");
            }
            texts.push(text);
        }

        let declared = self.declared_restrictions();
        texts.extend(declared.map(|(_, text)| text.to_owned()));
        texts
    }

    /// The running plugins whose purpose is to restrict access, each with its summary.
    fn restricting(&self) -> impl Iterator<Item = (&PluginRow, String)> {
        self.descriptors()
            .filter(|(_, descriptor)| descriptor.purpose == Purpose::Restriction)
            .filter_map(|(row, descriptor)| Some((row, self.summary_of(row, descriptor)?)))
    }

    fn runs(&self, row: &PluginRow) -> bool {
        self.descriptors().any(|(running, _)| running.id == row.id)
    }

    /// Whether the client may be a consumer for which another configuration replaces this one.
    fn has_exceptions(&self, row: &PluginRow) -> bool {
        let mut exceptions = self.plugins.iter().flat_map(|each| &each.exceptions);
        self.consumer.is_none() && exceptions.any(|other| other.name == row.name)
    }
}

/// Combines the limits of the anonymous consumer with those of clients in general. A limit that
/// only one side has says so, and is partial if the anonymous consumer doesn't have it.
fn merge_limits<'a>(
    mut merged: Vec<RouteLimit<'a>>,
    mut general: Vec<RouteLimit<'a>>,
) -> Vec<RouteLimit<'a>> {
    for limit in &mut merged {
        match general.iter().position(|other| other.is_same_as(limit)) {
            Some(at) => {
                general.remove(at);
            }
            None => limit.summary.push_str(FOR_ANONYMOUS),
        }
    }

    for mut limit in general {
        if !limit.is_partial {
            limit.is_partial = true;
            limit.summary.push_str(FOR_OTHERS);
        }
        merged.push(limit);
    }
    merged
}

/// How a route's own conditions keep out clients by their address: `allow: 10.0.0.0/8`.
pub fn address_condition(route: &Route) -> Option<String> {
    if let Some(expression) = &route.expression {
        let has_condition = expression.contains("net.src.ip");
        return has_condition.then(|| "its expression checks the client's address".to_owned());
    }

    // One entry that matches all addresses is enough to let everybody in.
    let mut networks: Vec<&str> = Vec::new();
    for source in route.sources.as_deref()? {
        networks.push(source.ip.as_deref().filter(|ip| !ip.ends_with("/0"))?);
    }

    let named = networks[..networks.len().min(MAX_SOURCES)].join(", ");
    match networks.len() {
        0 => None,
        1..=MAX_SOURCES => Some(format!("allow: {named}")),
        count => Some(format!("allow: {named} and {} more", count - MAX_SOURCES)),
    }
}

/// Changes a limit per consumer or credential to what it is for clients that have neither.
fn count_by_address(descriptor: &Descriptor, config: &mut Object) {
    // These are Kong's options for what a limit counts by.
    const OPTIONS: [&str; 2] = ["limit_by", "identifier"];

    let per = match descriptor.limits {
        Some(limits) => limits(config).per,
        None => LimitedClient::named(OPTIONS.iter().find_map(|name| config.get(*name)?.as_str())),
    };
    if matches!(per, LimitedClient::Consumer | LimitedClient::Credential) {
        for name in OPTIONS {
            if let Some(value) = config.get_mut(name) {
                *value = "ip".into();
            }
        }
        config.remove("compound_identifier");
    }
}
