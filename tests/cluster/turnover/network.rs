//! The network of the trial's machines, and the names that lead to them.
//!
//! Each address has a network namespace, and a bridge connects these with the trial's own, which
//! also has the database. A partition drops packets where they arrive, so the sender gets no error.
//!
//! Nodes resolve their seeds through a hosts file that only exists in the trial's namespaces. It
//! has a line for each pair of an address and a name, and a line is switched on or off by its first
//! byte. A node therefore never reads half of an update.

use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::net::Ipv4Addr;
use std::os::unix::fs::FileExt;

use support::shell;

/// The name of all machines, like a headless service or a service of Compose.
pub const SERVICE: &str = "nodes";
/// The pods of the chart's StatefulSet, which have names of their own.
pub const STATEFUL_PODS: [&str; 3] = ["kong-0", "kong-1", "kong-2"];

/// A small subnet, so that new machines get the addresses of former ones.
const ADDRESSES: u8 = 32;
/// The address that the trial's own requests come from.
pub const CLIENTS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 254);
pub const DATABASE: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 253);

/// Lets rules that drop packets come before the one that delivers them.
const DELIVER_LAST: &str = "rule add pref 100 lookup local\nrule del pref 0";

/// Runs commands of `ip`, one for each line, in the namespace that has this address.
fn ip(address: Ipv4Addr, commands: &str) {
    let prefix = match address {
        CLIENTS | DATABASE => String::new(),
        _ => format!("nsenter --net={}", namespace_of(address)),
    };
    let done = shell(&format!("echo '{commands}' | {prefix} ip -batch -"));
    assert!(done.success, "{commands}: {}", done.stderr);
}

pub fn namespace_of(address: Ipv4Addr) -> String {
    format!("/run/netns/{address}")
}

pub struct Network {
    hosts: File,
    /// The address and the name of each line, and where it begins in the file.
    lines: Vec<(Ipv4Addr, &'static str, u64)>,
    free: VecDeque<Ipv4Addr>,
    /// The addresses that have a namespace.
    wired: BTreeSet<Ipv4Addr>,
    /// The senders and receivers whose packets are dropped.
    dropped: Vec<(Ipv4Addr, Ipv4Addr)>,
}

impl Network {
    /// This must run inside of [`support::run_in_namespaces`].
    pub fn create() -> Self {
        let free = VecDeque::from_iter((1..=ADDRESSES).map(|host| Ipv4Addr::new(10, 77, 0, host)));
        let (mut text, mut lines) = (String::new(), Vec::new());
        for address in &free {
            for name in STATEFUL_PODS.into_iter().chain([SERVICE]) {
                lines.push((*address, name, text.len() as u64));
                text.push_str(&format!("#{address} {name}\n"));
            }
        }

        for (file, content) in [
            ("hosts", text.as_str()),
            ("host.conf", "multi on\n"),
            ("nsswitch.conf", "hosts: files\n"),
        ] {
            std::fs::write(format!("/run/{file}"), content).expect("a writable folder");
            let mounted = shell(&format!("mount --bind /run/{file} /etc/{file}"));
            assert!(mounted.success, "{}", mounted.stderr);
        }

        // With a MAC address of its own, the bridge doesn't take that of each new port.
        let bridge = [
            "link add name switch address 02:00:00:00:00:01 type bridge",
            &format!("address add {CLIENTS}/24 dev switch"),
            &format!("address add {DATABASE}/24 dev switch"),
            "link set dev switch up",
            DELIVER_LAST,
        ];
        ip(CLIENTS, &bridge.join("\n"));

        let hosts = File::options().write(true).open("/run/hosts");
        Self {
            hosts: hosts.expect("the file was just written"),
            lines,
            free,
            wired: BTreeSet::new(),
            dropped: Vec::new(),
        }
    }

    /// Gives a machine an address, and publishes it.
    pub fn attach(&mut self, machine: &str) -> Ipv4Addr {
        let address = self.attach_unlisted();
        self.publish(address, &[SERVICE, machine]);
        address
    }

    /// Gives a machine an address that no name leads to.
    pub fn attach_unlisted(&mut self) -> Ipv4Addr {
        let address = self.free.pop_front().expect("a free address");
        if !self.wired.insert(address) {
            return address;
        }

        let port = format!("port{}", address.octets()[3]);
        let outside = [
            format!("netns add {address}"),
            format!("link add name {port} type veth peer name uplink netns {address}"),
            format!("link set dev {port} master switch up"),
        ];
        ip(CLIENTS, &outside.join("\n"));

        let inside = [
            &format!("address add {address}/24 dev uplink"),
            "link set dev uplink up",
            "link set dev lo up",
            DELIVER_LAST,
        ];
        ip(address, &inside.join("\n"));
        address
    }

    /// Drops all packets between one address and the others.
    pub fn cut(&mut self, alone: Ipv4Addr, others: impl IntoIterator<Item = Ipv4Addr>) {
        for other in others {
            for (from, to) in [(alone, other), (other, alone)] {
                ip(
                    to,
                    &format!("rule add pref 10 from {from} to {to} blackhole"),
                );
                self.dropped.push((from, to));
            }
        }
    }

    pub fn mend(&mut self) {
        for (from, to) in self.dropped.drain(..) {
            ip(to, &format!("rule del pref 10 from {from} to {to}"));
        }
    }

    pub fn detach(&mut self, address: Ipv4Addr) {
        self.publish(address, &[]);
        self.free.push_back(address);
    }

    /// Lets exactly these names resolve to the address.
    fn publish(&self, address: Ipv4Addr, names: &[&str]) {
        for (_, name, offset) in self.lines.iter().filter(|line| line.0 == address) {
            let first = if names.contains(name) { b" " } else { b"#" };
            self.hosts.write_all_at(first, *offset).expect("written");
        }
    }
}
