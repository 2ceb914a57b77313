//! Addresses and options of listeners.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::ops::Deref;

use troop_model::listen::{Listen, PortRange, address};

use crate::value::{SettingKind, SettingValue, list};

/// The flag that keeps `cluster_listen = 0.0.0.0:PORT` from also listening on IPv6. The other
/// listeners don't need it, as `0.0.0.0` only stands for IPv4 there.
const IPV4_ONLY: &str = "ipv4only";

/// The addresses of a listener; empty if it is `off`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listeners(pub Vec<Listen>);

impl Listeners {
    /// Whether the entry of `cluster_listen` has the flag `ipv4only`.
    pub fn has_ipv4_only_flag(&self) -> bool {
        self.iter().any(|listen| has_ipv4_only_flag(&listen.text))
    }
}

impl Deref for Listeners {
    type Target = Vec<Listen>;

    fn deref(&self) -> &Vec<Listen> {
        &self.0
    }
}

impl SettingValue for Listeners {
    const KIND: SettingKind = SettingKind::Array;

    fn read(name: &str, text: &str) -> Result<Self, String> {
        // As in Kong, `off` also disables the entries that follow it.
        if matches!(list(text).next(), Some("off") | None) {
            return Ok(Self::default());
        }
        list(text)
            .map(|entry| entry_of(name, entry))
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

impl SettingValue for PortRange {
    const KIND: SettingKind = SettingKind::String;

    fn read(name: &str, text: &str) -> Result<Self, String> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        match (first.trim().parse(), last.trim().parse()) {
            (Ok(first), Ok(last)) if 0 < first && first <= last => Ok(Self { first, last }),
            _ => Err(format!(
                "{name} must be a range of ports, such as 20000-20999: '{text}'"
            )),
        }
    }
}

impl SettingValue for Vec<IpAddr> {
    const KIND: SettingKind = SettingKind::Array;

    fn read(name: &str, text: &str) -> Result<Self, String> {
        let invalid = |entry| format!("{name}: '{entry}' is not an IP address");
        list(text)
            .map(|entry| entry.parse().map_err(|_| invalid(entry)))
            .collect()
    }
}

fn has_ipv4_only_flag(entry: &str) -> bool {
    let mut flags = entry.split_whitespace().skip(1);
    flags.any(|flag| flag == IPV4_ONLY)
}

/// Parses an entry that has the flag `ipv4only`. The flag is kept in the listener's text.
fn ipv4_only_entry(name: &str, entry: &str) -> Result<Listen, String> {
    if name != "cluster_listen" {
        return Err(format!(
            "{name}: invalid entry '{entry}'; remove {IPV4_ONLY}, because an IPv4 address in this \
             setting never listens on IPv6"
        ));
    }

    let other_words = Vec::from_iter(entry.split_whitespace().filter(|word| *word != IPV4_ONLY));
    let mut listen = entry_of(name, &other_words.join(" "))?;
    if listen.address.is_ipv6() {
        return Err(format!(
            "{name}: invalid entry '{entry}'; {IPV4_ONLY} needs an IPv4 address, such as 0.0.0.0"
        ));
    }

    listen.text = format!("{} {IPV4_ONLY}", listen.text);
    Ok(listen)
}

fn entry_of(name: &str, entry: &str) -> Result<Listen, String> {
    if has_ipv4_only_flag(entry) {
        return ipv4_only_entry(name, entry);
    }

    let is_stream = name == "stream_listen";
    let listen = Listen::parse(entry)
        .or_else(|| with_host_name(entry))
        .filter(|listen| {
            if is_stream {
                !listen.http2
            } else {
                !listen.udp
            }
        })
        .ok_or_else(|| form(name, entry))?;
    if listen.udp && (listen.ssl || listen.proxy_protocol || listen.so_keepalive) {
        return Err(format!(
            "{name}: invalid entry '{entry}'; udp can't be combined with ssl, proxy_protocol or \
             so_keepalive"
        ));
    }
    Ok(listen)
}

/// Parses an entry that starts with a host name, such as that of the container. The listener gets
/// the name's first IPv4 address, or else its first IPv6 address.
fn with_host_name(entry: &str) -> Option<Listen> {
    let (name_and_port, options) = entry.split_once(char::is_whitespace).unwrap_or((entry, ""));

    // The system would complete a mistyped address such as `0.0.0:8001`.
    if !name_and_port.contains(char::is_alphabetic) {
        return None;
    }

    let addresses = name_and_port.to_socket_addrs().ok()?;
    let address = addresses.min_by_key(SocketAddr::is_ipv6)?;
    Listen::parse(format!("{address} {options}").trim_end())
}

fn form(name: &str, entry: &str) -> String {
    let advice = match entry.split_whitespace().next().unwrap_or_default() {
        port if port.parse::<u16>().is_ok() => match name {
            "proxy_listen" | "stream_listen" => format!("add an address: 0.0.0.0:{port}"),
            _ => format!("add an address: 127.0.0.1:{port}"),
        },
        first if address(first).is_none() => {
            format!("'{first}' is not an IP address or known host with a port from 1 to 65535")
        }
        _ if entry
            .split_whitespace()
            .skip(1)
            .any(|word| address(word).is_some()) =>
        {
            "separate addresses with commas".to_owned()
        }
        _ if name == "cluster_listen" => format!("the option after the address is {IPV4_ONLY}"),
        _ => format!(
            "the options after the address are ssl, {}, proxy_protocol, deferred, bind, \
             reuseport, backlog=N, ipv6only=on|off and so_keepalive=on|off",
            if name == "stream_listen" {
                "udp"
            } else {
                "http2"
            }
        ),
    };
    format!("{name}: invalid entry '{entry}'; {advice}")
}
