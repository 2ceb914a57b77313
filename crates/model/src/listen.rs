//! The address and options of a listener.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use serde_json::json;

use crate::Route;

/// How the clients of a stream listener connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Transport {
    Tcp,
    Tls,
    Udp,
}

impl Transport {
    pub const ALL: [Self; 3] = [Self::Tcp, Self::Tls, Self::Udp];

    /// That of a protocol of routes and services; `None` for HTTP and gRPC.
    pub fn of(protocol: &str) -> Option<Self> {
        match protocol {
            "tcp" => Some(Self::Tcp),
            "tls" | "tls_passthrough" => Some(Self::Tls),
            "udp" => Some(Self::Udp),
            _ => None,
        }
    }

    /// As in `net.protocol`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Tls => "tls",
            Self::Udp => "udp",
        }
    }

    /// Whether the route's protocols allow it.
    pub fn reaches(self, route: &Route) -> bool {
        let mut protocols = route.protocols.iter();
        protocols.any(|protocol| Self::of(protocol) == Some(self))
    }
}

/// The ports from `first` to `last`, including both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortRange {
    pub first: u16,
    pub last: u16,
}

impl PortRange {
    pub const EMPTY: Self = Self {
        first: u16::MAX,
        last: 0,
    };

    #[inline]
    pub fn contains(self, port: u16) -> bool {
        self.first <= port && port <= self.last
    }
}

/// An address of a listener with its options, such as
/// `0.0.0.0:8443 http2 ssl reuseport backlog=16384`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listen {
    pub address: SocketAddr,
    pub ssl: bool,
    pub http2: bool,
    pub udp: bool,
    pub proxy_protocol: bool,
    pub reuseport: bool,
    pub backlog: u32,
    /// Whether a listener with an IPv6 address rejects IPv4 connections.
    pub ipv6only: bool,
    /// Whether to use TCP keep-alive.
    pub so_keepalive: bool,
    /// As it was written.
    pub text: String,
}

impl Listen {
    /// Parses an entry.
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        let mut listen = Self {
            address: address(words.next()?)?,
            ssl: false,
            http2: false,
            udp: false,
            proxy_protocol: false,
            reuseport: false,
            backlog: 511,
            ipv6only: true,
            so_keepalive: false,
            text: text.to_owned(),
        };
        for word in words {
            match word {
                "ssl" => listen.ssl = true,
                "http2" => listen.http2 = true,
                "udp" => listen.udp = true,
                "proxy_protocol" => listen.proxy_protocol = true,
                "reuseport" => listen.reuseport = true,
                // have no effect, as each address has its own socket
                "deferred" | "bind" => {}
                "ipv6only=on" => listen.ipv6only = true,
                "ipv6only=off" => listen.ipv6only = false,
                "so_keepalive=on" => listen.so_keepalive = true,
                "so_keepalive=off" => listen.so_keepalive = false,
                word if word.starts_with("so_keepalive=") && word.matches(':').count() == 2 => {
                    listen.so_keepalive = true
                }
                word => listen.backlog = word.strip_prefix("backlog=")?.parse().ok()?,
            }
        }
        Some(listen)
    }

    /// For an entry of `stream_listen`.
    pub fn transport(&self) -> Transport {
        match (self.udp, self.ssl) {
            (true, _) => Transport::Udp,
            (false, true) => Transport::Tls,
            (false, false) => Transport::Tcp,
        }
    }

    /// As the Admin API shows an entry of `stream_listen`.
    pub fn as_stream_json(&self) -> serde_json::Value {
        let mut shown = self.as_json();
        shown["udp"] = self.udp.into();
        shown
    }

    /// Whether the system only allows one of both addresses.
    pub fn overlaps(&self, other: &Self) -> bool {
        let port = self.address.port();
        port != 0
            && self.udp == other.udp
            && port == other.address.port()
            && (self.takes(other) || other.takes(self))
    }

    /// Whether this listener also accepts connections to the other address.
    fn takes(&self, other: &Self) -> bool {
        match (
            self.address.ip().to_canonical(),
            other.address.ip().to_canonical(),
        ) {
            (IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V4(_))
            | (IpAddr::V6(Ipv6Addr::UNSPECIFIED), IpAddr::V6(_)) => true,
            (IpAddr::V6(Ipv6Addr::UNSPECIFIED), IpAddr::V4(_)) => !self.ipv6only,
            (own, other) => own == other,
        }
    }

    /// As shown by the Admin API.
    pub fn as_json(&self) -> serde_json::Value {
        json!({
            "listener": self.text,
            "ip": self.address.ip().to_string(),
            "port": self.address.port(),
            "ssl": self.ssl,
            "http2": self.http2,
            "proxy_protocol": self.proxy_protocol,
            "reuseport": self.reuseport,
            "deferred": self.text.contains(" deferred"),
            "bind": self.text.contains(" bind"),
            format!("backlog={}", self.backlog): self.text.contains("backlog="),
            "ipv6only=on": self.text.contains("ipv6only=on"),
            "ipv6only=off": self.text.contains("ipv6only=off"),
            "so_keepalive=on": self.text.contains("so_keepalive=on"),
            "so_keepalive=off": self.text.contains("so_keepalive=off"),
        })
    }
}

pub fn address(text: &str) -> Option<SocketAddr> {
    text.parse().ok().or_else(|| {
        let (host, port) = text.rsplit_once(':')?;
        let ip = match host {
            "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
            "*" => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            _ => return None,
        };
        Some(SocketAddr::new(ip, port.parse().ok()?))
    })
}
