//! Hosts, server names and header values in routes.

use std::net::Ipv6Addr;

use troop_http::host;
use troop_model::route_regex::RouteRegex;

/// A host or server name, optionally with a wildcard at the start or end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostPattern {
    Exact(String),
    /// `*.a.com`: everything that ends with `.a.com`.
    Suffix(String),
    /// `a.*`: everything that starts with `a.`.
    Prefix(String),
}

impl HostPattern {
    pub fn parse(text: &str) -> Self {
        let text = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        if let Some(suffix) = text.strip_prefix('*') {
            Self::Suffix(suffix.to_owned())
        } else if let Some(prefix) = text.strip_suffix('*') {
            Self::Prefix(prefix.to_owned())
        } else {
            Self::Exact(text)
        }
    }

    /// Whether a name in lower case matches.
    pub fn matches(&self, name: &str) -> bool {
        match self {
            Self::Exact(exact) => exact == name,
            Self::Suffix(suffix) => name.ends_with(suffix.as_str()),
            Self::Prefix(prefix) => name.starts_with(prefix.as_str()),
        }
    }

    /// Whether a name can match both.
    pub fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Exact(name), pattern) | (pattern, Self::Exact(name)) => pattern.matches(name),
            (Self::Suffix(one), Self::Suffix(other)) => {
                one.ends_with(other.as_str()) || other.ends_with(one.as_str())
            }
            (Self::Prefix(one), Self::Prefix(other)) => {
                one.starts_with(other.as_str()) || other.starts_with(one.as_str())
            }
            _ => true,
        }
    }
}

/// A host in a route, with an optional port.
#[derive(Clone, Debug)]
pub struct RouteHost {
    pub name: HostPattern,
    pub port: Option<u16>,
}

impl RouteHost {
    pub fn parse(text: &str) -> Self {
        if let Ok(address) = text.parse::<Ipv6Addr>() {
            return Self {
                name: HostPattern::Exact(format!("[{address}]")),
                port: None,
            };
        }
        let (name, port) = host::parts(text);
        Self {
            name: HostPattern::parse(&name),
            port,
        }
    }

    pub fn is_plain(&self) -> bool {
        matches!(self.name, HostPattern::Exact(_))
    }
}

/// A header value in a route.
#[derive(Clone, Debug)]
pub enum HeaderPattern {
    /// Case-insensitive.
    Exact(String),
    /// `~*...`: matches anywhere, case-insensitive.
    Pattern(RouteRegex),
}

impl HeaderPattern {
    pub fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix("~*") {
            Some(pattern) => RouteRegex::of_header(pattern).map(Self::Pattern),
            None => Some(Self::Exact(text.to_owned())),
        }
    }

    /// Whether a value may match both.
    pub fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Exact(value), pattern) | (pattern, Self::Exact(value)) => {
                pattern.matches(value.as_bytes())
            }
            (Self::Pattern(_), Self::Pattern(_)) => true,
        }
    }

    pub fn matches(&self, value: &[u8]) -> bool {
        match self {
            Self::Exact(exact) => value.eq_ignore_ascii_case(exact.as_bytes()),
            Self::Pattern(pattern) => {
                std::str::from_utf8(value).is_ok_and(|v| pattern.is_match(v) == Some(true))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{HostPattern, RouteHost};

    #[test]
    fn names() {
        assert!(HostPattern::parse("*.A.com").matches("x.a.com"));
        assert!(!HostPattern::parse("*.a.com").matches("a.com"));
        assert!(HostPattern::parse("a.*").matches("a.example"));
        assert!(HostPattern::parse("A.test").matches("a.test"));
    }

    #[test]
    fn hosts() {
        for (text, name, port) in [
            ("A.test.:80", HostPattern::Exact("a.test".into()), Some(80)),
            ("::1", HostPattern::Exact("[::1]".into()), None),
            ("[0::1]:80", HostPattern::Exact("[::1]".into()), Some(80)),
            ("*.A.test.", HostPattern::Suffix(".a.test".to_owned()), None),
            ("a.*:80", HostPattern::Prefix("a.".to_owned()), Some(80)),
        ] {
            let host = RouteHost::parse(text);
            assert_eq!((host.name, host.port), (name, port), "{text}");
        }
    }
}
