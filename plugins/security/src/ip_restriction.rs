//! Allows or blocks clients by IP address.
//!
//! ```sh
//! curl http://localhost:8001/services/demo/plugins -d name=ip-restriction \
//!   -d 'config.allow[]=10.0.0.0/8'
//! ```
//!
//! ```yaml
//! plugins:
//! - name: ip-restriction
//!   service: demo
//!   config:
//!     allow: [10.0.0.0/8]
//! ```
//!
//! With `allow`, all other addresses are blocked. `deny` takes precedence over `allow`.
//!
//! If Troop is behind a load balancer, set `trusted_ips` and `real_ip_header` in its
//! [settings](../reference/settings.md). Otherwise the plugin sees the load balancer's address.
//!
//! On [TCP, TLS and UDP routes](../reference/streams.md), blocked clients are disconnected without
//! a message.
//!
//! # Scope
//! Global, service, route, consumer or consumer group.
//!
//! # Responses
//! | Status | Reason |
//! |---|---|
//! | `status`, or 403 | The address is blocked |

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};
use schema::types::IpOrCidr;
use schema::{Check, Record, Value, Violations};
use serde::Deserialize;
use troop_plugin::listing::Listing;
use troop_plugin::properties::PluginProperties;
use troop_plugin::{Env, Exchange, PhaseResult, Phases, Plugin, Purpose, Reply};

pub struct IpRestriction {
    allow: Option<Ranges>,
    deny: Ranges,
    status: u16,
    message: Option<String>,
}

#[derive(Clone, Debug, Deserialize, Record)]
pub struct Config {
    /// IP addresses and networks to allow.
    allow: Option<Vec<IpOrCidr>>,
    /// IP addresses and networks to block.
    deny: Option<Vec<IpOrCidr>>,
    /// Status code for blocked clients. Unset: 403.
    status: Option<f64>,
    /// Error message for blocked clients.
    message: Option<String>,
}

impl Plugin for IpRestriction {
    const NAME: &'static str = "ip-restriction";
    const LISTING: Listing = Listing::Security("Allow or deny IP addresses");
    const KEYWORDS: &'static str = "cidr firewall block allowlist whitelist blacklist";
    const PRIORITY: i32 = 990;
    const PHASES: Phases = Phases::ACCESS;
    const ACCESS_IS_PURE: bool = true;
    const PROTOCOLS: &'static [&'static str] = &["http", "https", "tcp", "tls", "grpc", "grpcs"];
    const ALLOWED_PROTOCOLS: &'static [&'static str] = &[
        "grpc",
        "grpcs",
        "http",
        "https",
        "tcp",
        "tls",
        "tls_passthrough",
        "udp",
    ];
    const HANDLES_STREAMS: bool = true;
    const PURPOSE: Purpose = Purpose::Restriction;
    const PROPERTIES: PluginProperties = PluginProperties::new().copyable().denying_no_groups();
    type Config = Config;

    fn checks() -> Vec<Check> {
        vec![Check::at_least_one_of(&["config.allow", "config.deny"])]
    }

    fn has_allow_list(config: &Value) -> bool {
        config["allow"].as_array().is_some_and(|allowed| {
            !allowed.is_empty()
                && !allowed
                    .iter()
                    .any(|net| net == "0.0.0.0/0" || net == "::/0")
        })
    }

    fn new(config: Config, _: &Env) -> Result<Self, Violations> {
        let status = config.status.map_or(403, |status| status as u16);
        Ok(Self {
            allow: config
                .allow
                .filter(|list| !list.is_empty())
                .map(|list| Ranges::new(&list)),
            deny: Ranges::new(config.deny.as_deref().unwrap_or_default()),
            status: if (200..=599).contains(&status) {
                status
            } else {
                403
            },
            message: config.message,
        })
    }

    async fn access(&self, x: &mut Exchange) -> PhaseResult {
        let address = x.client.ip;
        if !self.deny.contain(address)
            && self
                .allow
                .as_ref()
                .is_none_or(|allow| allow.contain(address))
        {
            return Ok(());
        }
        let message = self
            .message
            .clone()
            .unwrap_or_else(|| format!("IP address not allowed: {address}"));
        Err(Reply::error(self.status, message))
    }
}

/// A set of addresses: sorted, disjoint ranges for IPv4 and IPv6.
#[derive(Debug)]
struct Ranges {
    v4: Vec<(u128, u128)>,
    v6: Vec<(u128, u128)>,
}

impl Ranges {
    fn new(list: &[IpOrCidr]) -> Self {
        let nets: Vec<IpNet> = list.iter().filter_map(|text| net(text)).collect();
        let (mut v4, mut v6) = (Vec::new(), Vec::new());
        for net in IpNet::aggregate(&nets) {
            let list = if net.addr().is_ipv4() {
                &mut v4
            } else {
                &mut v6
            };
            list.push((number(net.network()), number(net.broadcast())));
        }
        v4.sort_unstable();
        v6.sort_unstable();
        Self { v4, v6 }
    }

    fn contain(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let ranges = if address.is_ipv4() {
            &self.v4
        } else {
            &self.v6
        };
        let address = number(address);
        let after = ranges.partition_point(|(first, _)| *first <= address);
        after
            .checked_sub(1)
            .and_then(|at| ranges.get(at))
            .is_some_and(|(_, last)| address <= *last)
    }
}

fn net(text: &str) -> Option<IpNet> {
    match text.parse::<IpAddr>() {
        Ok(address) => Some(address.to_canonical().into()),
        Err(_) => match text.parse().ok()? {
            IpNet::V6(net) if net.prefix_len() >= 96 && net.addr().to_ipv4_mapped().is_some() => {
                Ipv4Net::new(net.addr().to_ipv4_mapped()?, net.prefix_len() - 96)
                    .ok()
                    .map(IpNet::V4)
            }
            net => Some(net),
        },
    }
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => v4.to_bits().into(),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

#[cfg(test)]
mod tests {
    use schema::{Value, json};
    use troop_plugin::testing::{exchange, message, plugin, rejected_config, run};

    use super::*;

    fn outcome(config: Value, address: &str) -> Result<(), (u16, String)> {
        let mut x = exchange("GET", "/", &[]);
        x.client.ip = address.parse().unwrap();
        run(plugin::<IpRestriction>(config).access(&mut x))
            .map_err(|reply| (reply.status, message(&reply).to_owned()))
    }

    fn passes(config: Value, address: &str) -> bool {
        outcome(config, address).is_ok()
    }

    #[test]
    fn lists() {
        let allow = json!({"allow": ["127.0.0.1/32", "::1", "2001:db8::/32", "10.1.2.3/8"]});
        for (address, let_through) in [
            ("127.0.0.1", true),
            ("127.0.0.2", false),
            ("::1", true),
            ("2001:db8:1::5", true),
            ("2001:db9::", false),
            ("10.255.255.255", true),
            ("11.0.0.0", false),
            ("::ffff:127.0.0.1", true),
        ] {
            assert_eq!(passes(allow.clone(), address), let_through, "{address}");
        }
        let both = json!({"allow": ["127.0.0.0/8"], "deny": ["127.0.0.0/30", "::ffff:127.0.0.9"]});
        for (address, let_through) in [
            ("127.0.0.1", false),
            ("127.0.0.4", true),
            ("127.0.0.9", false),
            ("1.1.1.1", false),
        ] {
            assert_eq!(passes(both.clone(), address), let_through, "{address}");
        }
        assert!(passes(json!({"deny": ["10.0.0.0/8"]}), "127.0.0.1"));
        for address in ["10.1.2.3", "::ffff:10.1.2.3"] {
            assert!(
                !passes(json!({"deny": ["::ffff:10.0.0.0/104"]}), address),
                "{address}"
            );
        }
        assert!(
            passes(json!({"allow": ["0.0.0.0/0"]}), "127.0.0.1")
                && !passes(json!({"allow": ["0.0.0.0/0"]}), "::1")
        );
    }

    #[test]
    fn answers() {
        assert_eq!(
            outcome(json!({"deny": ["127.0.0.1"]}), "127.0.0.1"),
            Err((403, "IP address not allowed: 127.0.0.1".to_owned()))
        );
        let own = json!({"deny": ["127.0.0.1"], "status": 418, "message": "no"});
        assert_eq!(outcome(own, "127.0.0.1"), Err((418, "no".to_owned())));
        assert_eq!(
            outcome(json!({"deny": ["127.0.0.1"], "status": 1000}), "127.0.0.1")
                .unwrap_err()
                .0,
            403
        );
    }

    #[test]
    fn bad_configurations() {
        let neither =
            "at least one of these fields must be non-empty: 'config.allow', 'config.deny'";
        assert_eq!(
            rejected_config::<IpRestriction>(json!({})),
            json!({"@entity": [neither]})
        );
        assert_eq!(
            rejected_config::<IpRestriction>(json!({"allow": ["1.2.3"]})),
            json!({"config": {"allow": ["invalid ip or cidr range: '1.2.3'"]}})
        );
    }
}
