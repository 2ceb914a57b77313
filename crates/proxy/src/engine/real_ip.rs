//! The client's address behind trusted proxies (`trusted_ips`, `real_ip_header`,
//! `real_ip_recursive`).

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use troop_http::Headers;
use troop_plugin::exchange::ClientInfo;

/// Which proxies are trusted, and where they send the client's address.
#[derive(Clone, Debug, Default)]
pub struct RealIp {
    pub trusted: Vec<IpNet>,
    pub source: RealIpSource,
    pub recursive: bool,
    /// Whether the `X-Forwarded-For` of other clients is dropped, as ingress-nginx does.
    pub drops_untrusted_chain: bool,
}

/// Where trusted proxies send the client's address.
#[derive(Clone, Debug, Default)]
pub enum RealIpSource {
    /// In the PROXY protocol header.
    #[default]
    ProxyProtocol,
    /// In this request header.
    Header(String),
}

impl RealIp {
    pub fn trusts(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        self.trusted.iter().any(|net| net.contains(&ip))
    }

    /// Sets `trusted`, and for trusted peers, `ip`.
    /// `proxied` is the client's address from the PROXY protocol.
    pub fn apply(&self, client: &mut ClientInfo, proxied: Option<SocketAddr>, headers: &Headers) {
        client.trusted = !self.trusted.is_empty() && self.trusts(client.peer.ip());
        if !client.trusted {
            return;
        }
        let name = match &self.source {
            RealIpSource::Header(name) => name,
            RealIpSource::ProxyProtocol => {
                client.ip = proxied.map_or(client.ip, |address| address.ip());
                return;
            }
        };
        let values: Vec<&str> = headers
            .get_all(name)
            .filter_map(|v| std::str::from_utf8(v).ok())
            .flat_map(|v| v.split(','))
            .collect();
        for value in values.iter().rev() {
            let Some(ip) = address(value.trim()) else {
                return;
            };
            client.ip = ip;
            if !self.recursive || !self.trusts(ip) {
                return;
            }
        }
    }
}

/// Parses an address with an optional port.
fn address(text: &str) -> Option<IpAddr> {
    let bare = text
        .strip_prefix('[')
        .and_then(|t| t.strip_suffix(']'))
        .unwrap_or(text);
    bare.parse()
        .ok()
        .or_else(|| text.parse::<SocketAddr>().ok().map(|a| a.ip()))
}

#[cfg(test)]
mod tests {
    use troop_http::Headers;
    use troop_plugin::exchange::ClientInfo;

    use super::{RealIp, RealIpSource};

    fn client_ip(recursive: bool, forwarded: &str) -> String {
        let real_ip = RealIp {
            trusted: vec![
                "127.0.0.0/8".parse().unwrap(),
                "10.0.0.0/8".parse().unwrap(),
            ],
            source: RealIpSource::Header("X-Forwarded-For".into()),
            recursive,
            drops_untrusted_chain: false,
        };
        let peer = "127.0.0.1:9".parse().unwrap();
        let mut client = ClientInfo {
            ip: std::net::Ipv4Addr::LOCALHOST.into(),
            local: std::net::Ipv4Addr::LOCALHOST.into(),
            peer,
            trusted: false,
            scheme: "http",
            local_port: 80,
            port: 80,
            tls: None,
        };
        let mut headers = Headers::new();
        headers.append("X-Forwarded-For", forwarded);
        real_ip.apply(&mut client, None, &headers);
        client.ip.to_string()
    }

    #[test]
    fn the_last_address_or_the_last_untrusted_one() {
        assert_eq!(client_ip(false, "1.2.3.4, 10.0.0.1"), "10.0.0.1");
        assert_eq!(client_ip(true, "5.6.7.8, 1.2.3.4, 10.0.0.1"), "1.2.3.4");
        assert_eq!(client_ip(true, "10.0.0.2, 10.0.0.1"), "10.0.0.2");
        assert_eq!(client_ip(true, "1.2.3.4, nonsense"), "127.0.0.1");
        assert_eq!(client_ip(true, "[2001:db8::1]:80"), "2001:db8::1");
    }
}
