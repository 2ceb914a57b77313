//! Who a caller is, and what ACLs say about them.

use std::sync::Arc;

use serde_json::Value;
use smallvec::SmallVec;
use troop_kit::auth::grant::{self, AccessGrant};
use troop_kit::seal::SealOwner;
use troop_model::{Consumer, ConsumerGroup};
use troop_plugin::exchange::Authenticated;
use troop_plugin::{ConfigView, Exchange};
use uuid::Uuid;

use super::config::{AccessList, AclAttribute, Config, ConsumerIdentifier};

/// What ACLs can ask about a client. It outlasts the request's headers, for lists in streams.
#[derive(Default)]
pub struct Caller {
    consumer: Option<Arc<Consumer>>,
    groups: SmallVec<[Arc<ConsumerGroup>; 2]>,
    external_groups: Vec<String>,
    grant: Option<AccessGrant>,
}

impl Caller {
    pub fn of(x: &Exchange) -> Self {
        Self {
            grant: AccessGrant::of(x).cloned(),
            ..Self::new(&x.authenticated, &*x.configuration)
        }
    }

    pub fn new(client: &Authenticated, configuration: &(dyn ConfigView + 'static)) -> Self {
        Self {
            consumer: client.consumer.clone(),
            groups: client
                .groups
                .iter()
                .filter_map(|id| configuration.get(*id))
                .collect(),
            external_groups: client.external_groups.clone().unwrap_or_default(),
            grant: None,
        }
    }

    pub fn is_in(&self, group: &str) -> bool {
        self.groups.iter().any(|own| &*own.name == group)
            || self.external_groups.iter().any(|own| own == group)
    }
}

/// The consumer, or else the credential. Not the token, which changes.
pub fn seal_owner(x: &Exchange) -> SealOwner {
    let (kind, id): (u8, &[u8]) = match (&x.authenticated.consumer, &x.authenticated.credential) {
        (Some(consumer), _) => (1, consumer.id.as_bytes().as_slice()),
        (None, Some(credential)) => (2, credential.id.as_bytes()),
        (None, None) => return SealOwner::new(),
    };
    let mut owner = SealOwner::from_slice(id);
    owner.push(kind);
    owner
}

/// What the entries of ACLs name.
#[derive(PartialEq)]
pub enum AclNames {
    Consumers {
        by: ConsumerIdentifier,
        with_groups: bool,
    },
    Scopes,
    Claim(Vec<String>),
}

/// The decision of an ACL.
#[derive(Clone, Copy)]
pub struct AclVerdict<'a> {
    pub is_allowed: bool,
    /// The entry that has decided, and what it names.
    pub entry: Option<(&'a str, &'static str)>,
}

impl AclNames {
    pub const DEFAULT: Self = Self::Consumers {
        by: ConsumerIdentifier::Username,
        with_groups: false,
    };

    pub fn of(config: &Config) -> Self {
        if config.acl_attribute_type == AclAttribute::Consumer {
            return Self::Consumers {
                by: config.consumer_identifier,
                with_groups: config.include_consumer_groups,
            };
        }
        match config
            .access_token_claim_field
            .as_deref()
            .and_then(claim_path)
        {
            Some(path) if path != ["scope"] && path != ["scp"] => Self::Claim(path),
            _ => Self::Scopes,
        }
    }

    pub fn needs_token(&self) -> bool {
        !matches!(self, Self::Consumers { .. })
    }

    /// Whether the caller has anything that the entries of an ACL could be compared with.
    pub fn can_identify(&self, caller: &Caller) -> bool {
        match (self, &caller.grant) {
            (Self::Consumers { .. }, _) => {
                caller.consumer.is_some()
                    || !caller.groups.is_empty()
                    || !caller.external_groups.is_empty()
            }
            (_, None) => false,
            (Self::Scopes, Some(grant)) => !grant.scopes().is_empty(),
            (Self::Claim(path), Some(grant)) => match grant.claim(path.as_slice()) {
                Some(Value::Array(values)) => {
                    values.iter().all(|value| grant::text(value).is_some())
                }
                claim => claim.and_then(grant::text).is_some(),
            },
        }
    }

    pub fn judge<'a>(&self, acl: &'a AccessList, caller: &Caller) -> AclVerdict<'a> {
        let claimed = match (self, &caller.grant) {
            (Self::Consumers { .. }, _) => Vec::new(),
            (_, None) => {
                return AclVerdict {
                    is_allowed: false,
                    entry: None,
                };
            }
            (Self::Scopes, Some(grant)) => grant.scopes(),
            (Self::Claim(path), Some(grant)) => match grant.claim(path.as_slice()) {
                // only scopes are separated by spaces: "not admin" isn't "admin"
                Some(Value::String(text)) => vec![text.clone()],
                claim => claim.map(grant::values).unwrap_or_default(),
            },
        };
        let find = |entries: &'a Option<Vec<String>>| {
            let mut entries = entries.iter().flatten();
            entries.find_map(|entry| Some((entry.as_str(), self.kind(entry, caller, &claimed)?)))
        };
        let denied = find(&acl.deny).or_else(|| self.denied_group(acl, caller));
        let allowed = find(&acl.allow);
        AclVerdict {
            is_allowed: denied.is_none() && (allowed.is_some() || acl.allow.is_none()),
            entry: denied.or(allowed),
        }
    }

    /// A denied group keeps its members out even without `include_consumer_groups`.
    fn denied_group<'a>(
        &self,
        acl: &'a AccessList,
        caller: &Caller,
    ) -> Option<(&'a str, &'static str)> {
        let denied = acl.deny.as_ref().filter(|_| !self.needs_token())?;
        let group = denied.iter().find(|entry| caller.is_in(entry))?;
        Some((group, "consumer_group"))
    }

    /// What an entry names, if it is true of the caller.
    fn kind(&self, entry: &str, caller: &Caller, claimed: &[String]) -> Option<&'static str> {
        let Self::Consumers { by, with_groups } = self else {
            return claimed
                .iter()
                .any(|own| own == entry)
                .then_some("oauth_access_token");
        };
        let own = caller.consumer.as_ref().and_then(|own| match by {
            ConsumerIdentifier::Username => {
                (own.username.as_deref()? == entry).then_some("username")
            }
            ConsumerIdentifier::CustomId => {
                (own.custom_id.as_deref()? == entry).then_some("custom_id")
            }
            ConsumerIdentifier::ConsumerId => {
                (Uuid::try_parse(entry).ok()? == own.id).then_some("consumer_id")
            }
        });
        own.or_else(|| (*with_groups && caller.is_in(entry)).then_some("consumer_group"))
    }

    /// `WWW-Authenticate` for a caller who lacks a scope. It also has the scopes so far, because
    /// some clients ask for nothing else.
    pub fn challenge(&self, acl: &AccessList, caller: &Caller) -> Option<String> {
        let grant = caller
            .grant
            .as_ref()
            .filter(|_| matches!(self, Self::Scopes))?;
        let mut scopes = vec![acl.allow.as_ref()?.first()?.clone()];
        scopes.extend(grant.scopes());
        Some(grant.insufficient_scope(&scopes.join(" ")))
    }
}

/// The names in `roles`, `.user.email` or `.["https://example.com/roles"]`.
pub fn claim_path(text: &str) -> Option<Vec<String>> {
    if !text.starts_with('.') {
        return Some(vec![text.to_owned()]);
    }
    let (mut rest, mut path) = (text.strip_suffix("[]").unwrap_or(text), Vec::new());
    while !rest.is_empty() {
        rest = rest.strip_prefix('.').unwrap_or(rest);
        let (name, after) = if let Some(inner) = rest.strip_prefix("[\"") {
            inner.split_once("\"]")?
        } else if let Some(inner) = rest.strip_prefix('"') {
            inner.split_once('"')?
        } else {
            let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_' && c != '-');
            rest.split_at(end.unwrap_or(rest.len()))
        };
        if name.is_empty() {
            return None;
        }
        path.push(name.to_owned());
        rest = after;
    }
    Some(path)
}
