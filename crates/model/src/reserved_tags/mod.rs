//! The tags that start with `troop:`. They configure what Kong's entities have no field for. They
//! are tags because decK rejects unknown fields in its files, and resets them in an update.
//!
//! Each is declared here, and listed in [`ALL`]. Its parsing, the reports of mistakes,
//! `docs/reference/tags.md` and the console's hints are derived from that declaration.

mod mistake;

use rustls_pki_types::{DnsName, ServerName};
use schema::types::Tags;
use troop_http::percent;

pub use mistake::{TagMistake, may_occur_in, mistakes};

/// The declaration of a tag.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReservedTag {
    /// The tag up to its value, including the equals sign. For a flag, this is the whole tag.
    pub start: &'static str,
    /// The collection of the entities that can have it, or `None` if all can.
    pub entity: Option<&'static str>,
    pub value: TagValue,
    /// Whether one entity can have it with several values.
    pub repeats: bool,
    /// Whether the ingress controller sets it, and users don't.
    pub is_internal: bool,
    /// A valid value.
    pub example: &'static str,
    pub description: &'static str,
}

pub const ALL: [&ReservedTag; 14] = [
    &WEIGHT,
    &SPLIT,
    &UPGRADES,
    &KEEP_REDIRECTS,
    &LARGE_BODIES,
    &HTTP2,
    &NO_QUOTA,
    &TLS_NAME,
    &TLS_SAN,
    &TLS_URI,
    &SUSPENDED,
    &SUSPENSION_MESSAGE,
    &ENDPOINTS,
    &OWNER,
];

/// The tags that say which server a TLS connection must lead to.
pub const FOR_TLS: [&ReservedTag; 3] = [&TLS_NAME, &TLS_SAN, &TLS_URI];

pub const WEIGHT: ReservedTag = ReservedTag {
    start: "troop:weight=",
    entity: Some("routes"),
    value: TagValue::Weight,
    repeats: false,
    is_internal: false,
    example: "90",
    description: "Routes with the same conditions divide their traffic in proportion to their \
        weights.",
};

pub const SPLIT: ReservedTag = ReservedTag {
    start: "troop:split=",
    entity: Some("routes"),
    value: TagValue::Text,
    repeats: false,
    is_internal: false,
    example: "orders",
    description: "A route with a weight only shares its traffic with routes that have the same \
        value.",
};

pub const UPGRADES: ReservedTag = ReservedTag {
    start: "troop:upgrades",
    entity: Some("routes"),
    value: TagValue::Flag,
    repeats: false,
    is_internal: false,
    example: "",
    description: "Clients can switch to other protocols than WebSocket.",
};

pub const KEEP_REDIRECTS: ReservedTag = ReservedTag {
    start: "troop:keep_redirects",
    entity: Some("routes"),
    value: TagValue::Flag,
    repeats: false,
    is_internal: false,
    example: "",
    description: "A Location header with the service's own address stays as it is. Otherwise, it \
        becomes a path of the route.",
};

pub const LARGE_BODIES: ReservedTag = ReservedTag {
    start: "troop:large_bodies",
    entity: Some("routes"),
    value: TagValue::Flag,
    repeats: false,
    is_internal: true,
    example: "",
    description: "A chunked request body that doesn't fit its temporary file is streamed, instead \
        of being rejected.",
};

pub const HTTP2: ReservedTag = ReservedTag {
    start: "troop:http2",
    entity: Some("services"),
    value: TagValue::Flag,
    repeats: false,
    is_internal: false,
    example: "",
    description: "Troop uses HTTP/2 for an http or https service.",
};

pub const NO_QUOTA: ReservedTag = ReservedTag {
    start: "troop:no_quota",
    entity: Some("services"),
    value: TagValue::Flag,
    repeats: false,
    is_internal: false,
    example: "",
    description: "Requests and tool calls don't count in the days, months and years of limits \
        that have a named quota.",
};

pub const TLS_NAME: ReservedTag = ReservedTag {
    start: "troop:tls_name=",
    entity: Some("services"),
    value: TagValue::ServerName,
    repeats: false,
    is_internal: false,
    example: "orders.internal",
    description: "This name is sent as SNI, whatever the Host header is. If verification is on, \
        the certificate must be valid for it.",
};

pub const TLS_SAN: ReservedTag = ReservedTag {
    start: "troop:tls_san=",
    entity: Some("services"),
    value: TagValue::NamePattern,
    repeats: true,
    is_internal: false,
    example: "*.orders.internal",
    description: "The server's certificate must have a matching name. This turns verification on.",
};

pub const TLS_URI: ReservedTag = ReservedTag {
    start: "troop:tls_uri=",
    entity: Some("services"),
    value: TagValue::Uri,
    repeats: true,
    is_internal: false,
    example: "spiffe:%2F%2Fexample.com%2Forders",
    description: "The server's certificate must have this URI. This turns verification on.",
};

pub const SUSPENDED: ReservedTag = ReservedTag {
    start: "troop:suspended",
    entity: Some("consumers"),
    value: TagValue::Flag,
    repeats: false,
    is_internal: false,
    example: "",
    description: "The consumer's requests are rejected with 403, and count in no limit.",
};

pub const SUSPENSION_MESSAGE: ReservedTag = ReservedTag {
    start: "troop:suspension_message=",
    entity: Some("consumers"),
    value: TagValue::Text,
    repeats: false,
    is_internal: false,
    example: "Please%20pay%20invoice%2042",
    description: "What a suspended consumer is told. Commas, slashes and percent signs are \
        percent-encoded.",
};

/// Turns any text into the value of a tag.
pub fn encode_text(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_graphic() && !b"%,/".contains(&byte) {
            encoded.push(byte.into());
        } else {
            percent::push_encoded(&mut encoded, byte);
        }
    }
    encoded
}

pub const ENDPOINTS: ReservedTag = ReservedTag {
    start: "troop:endpoints=",
    entity: Some("targets"),
    value: TagValue::Text,
    repeats: false,
    is_internal: true,
    example: "http",
    description: "The target gets its addresses from the EndpointSlices of its Kubernetes \
        Service, for the port with this name.",
};

pub const OWNER: ReservedTag = ReservedTag {
    start: "troop:owner=",
    entity: None,
    value: TagValue::Text,
    repeats: false,
    is_internal: true,
    example: "Ingress:shop:web",
    description: "The entity comes from the Kubernetes object with this kind, namespace and name, \
        so the Admin API can't change it.",
};

impl ReservedTag {
    /// The declaration of a tag that is spelt correctly. Its value may still be invalid.
    pub fn of(tag: &str) -> Option<&'static Self> {
        ALL.into_iter().find(|known| known.value_in(tag).is_some())
    }

    /// The name without the prefix, such as `weight`.
    pub fn name(&self) -> &'static str {
        let name = self.start.trim_start_matches("troop:");
        name.trim_end_matches('=')
    }

    /// The whole tag with this value.
    pub fn with(&self, value: &str) -> String {
        format!("{}{value}", self.start)
    }

    /// Whether the entities of this collection can have the tag.
    pub fn applies_to(&self, entity: &str) -> bool {
        self.entity.is_none_or(|own| own == entity)
    }

    /// The value as it was written, if `tag` is this one. The value of a flag is empty.
    pub fn value_in<'t>(&self, tag: &'t str) -> Option<&'t str> {
        let value = tag.strip_prefix(self.start)?;
        (self.value != TagValue::Flag || value.is_empty()).then_some(value)
    }

    /// The values that it has among an entity's tags. Invalid ones are included, as dropping one
    /// could lift the restriction that it was meant to be.
    pub fn values<'t>(&self, tags: Option<&'t Tags>) -> impl Iterator<Item = &'t str> {
        let tags = tags.into_iter().flat_map(|tags| tags.iter());
        tags.filter_map(|tag| self.value_in(tag))
    }

    pub fn is_in(&self, tags: Option<&Tags>) -> bool {
        self.values(tags).next().is_some()
    }
}

/// The type of a tag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TagValue {
    Flag,
    Text,
    Weight,
    ServerName,
    NamePattern,
    Uri,
}

impl TagValue {
    /// Completes the sentence "The tag takes ...".
    pub fn description(self) -> &'static str {
        match self {
            Self::Flag => "no value",
            Self::Text => "any text",
            Self::Weight => "a whole number from 0 to 4294967295",
            Self::ServerName => "a host name or an IP address",
            Self::NamePattern => "a host name, which can start with a wildcard, or an IP address",
            Self::Uri => "a URI in which slashes, commas and percent signs are percent-encoded",
        }
    }

    pub fn accepts(self, value: &str) -> bool {
        match self {
            Self::Flag => value.is_empty(),
            Self::Text => true,
            Self::Weight => value.parse::<u32>().is_ok(),
            Self::ServerName => ServerName::try_from(value).is_ok(),
            Self::NamePattern => match value.strip_prefix("*.") {
                Some(domain) => DnsName::try_from(domain).is_ok(),
                None => Self::ServerName.accepts(value),
            },
            Self::Uri => {
                let uri = percent::decode(value.as_bytes());
                uri.first().is_some_and(u8::is_ascii_alphabetic)
                    && uri.contains(&b':')
                    && uri.iter().all(u8::is_ascii_graphic)
            }
        }
    }
}

/// The value of [`WEIGHT`], in thousandths.
///
/// `99.5` and `90%` are reported as mistakes, but count as what they evidently mean. Otherwise, the
/// route that should get the least traffic would get all of it. Other invalid values count as 0.
pub fn weight_in_thousandths(value: &str) -> u64 {
    match value.trim_end_matches('%').trim().parse::<f64>() {
        Ok(weight) if (0.0..=f64::from(u32::MAX)).contains(&weight) => {
            (weight * 1000.0).round() as u64
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests;
