//! The addresses of the trial's machines, and the names that lead to them.
//!
//! Nodes resolve their seeds through a hosts file that only exists in the trial's namespaces. It
//! has a line for each pair of an address and a name, and a line is switched on or off by its first
//! byte. A node therefore never reads half of an update.

use std::collections::VecDeque;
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

pub struct Network {
    hosts: File,
    /// The address and the name of each line, and where it begins in the file.
    lines: Vec<(Ipv4Addr, &'static str, u64)>,
    free: VecDeque<Ipv4Addr>,
}

impl Network {
    /// This must run inside of [`support::run_in_namespaces`].
    pub fn create() -> Self {
        let free = VecDeque::from_iter((1..=ADDRESSES).map(|host| Ipv4Addr::new(127, 1, 0, host)));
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

        let hosts = File::options().write(true).open("/run/hosts");
        Self {
            hosts: hosts.expect("the file was just written"),
            lines,
            free,
        }
    }

    /// Gives a machine an address, and publishes it.
    pub fn attach(&mut self, machine: &str) -> Ipv4Addr {
        let address = self.free.pop_front().expect("a free address");
        self.publish(address, &[SERVICE, machine]);
        address
    }

    /// Gives a machine an address that no name leads to.
    pub fn attach_unlisted(&mut self) -> Ipv4Addr {
        self.free.pop_front().expect("a free address")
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
