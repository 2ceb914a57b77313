//! Partitions of a real network: each node is in a network namespace, and a bridge connects them.
//! `CLUSTER_PARTITION_SECONDS=300 CLUSTER_PARTITION_WRITES=1000` is what the documentation
//! promises. Nextest stops tests after five minutes, so run it like this:
//! `./test with cargo test --test cluster chaos::partition -- --ignored`.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};
use support::{JSON, Node, run_in_namespaces, wait_for};

use super::{WriteLog, figure, number_of};
use crate::{agree, alive, borrowed, command, join, nodes, settings, text};

/// The port for other nodes. All other listeners are on the loopback addresses of the namespace.
const PORT: u16 = 8005;

/// Runs `ip`. Returns whether it succeeded.
fn ip(arguments: &str) -> bool {
    let output = Command::new("ip").args(arguments.split(' ')).output();
    output.is_ok_and(|output| output.status.success())
}

/// A network namespace, deleted when it is dropped.
struct NetworkNamespace(String);

impl NetworkNamespace {
    fn new(name: &str) -> Option<Self> {
        let name = format!("troop-{}-{name}", std::process::id());
        let made = ip(&format!("netns add {name}")).then_some(Self(name))?;
        ip(&format!("-n {} link set lo up", made.0)).then_some(made)
    }

    fn ip(&self, arguments: &str) -> bool {
        ip(&format!("-n {} {arguments}", self.0))
    }

    /// Runs a function in a thread in the namespace. Its processes and connections belong to the
    /// namespace.
    fn within<T: Send>(&self, does: impl FnOnce() -> T + Send) -> T {
        let file =
            File::open(PathBuf::from("/var/run/netns").join(&self.0)).expect("the namespace");
        std::thread::scope(|scope| {
            let thread = scope.spawn(move || {
                setns(file, CloneFlags::CLONE_NEWNET).expect("root may do that");
                does()
            });
            match thread.join() {
                Ok(value) => value,
                Err(panic) => std::panic::resume_unwind(panic),
            }
        })
    }
}

impl Drop for NetworkNamespace {
    fn drop(&mut self) {
        ip(&format!("netns del {}", self.0));
    }
}

/// Nodes in network namespaces.
struct Network {
    // dropped before the namespaces
    nodes: Vec<Node>,
    spaces: Vec<NetworkNamespace>,
    switch: NetworkNamespace,
    _directory: tempfile::TempDir,
}

const ADDRESSES: [[u8; 4]; 3] = [[10, 77, 0, 1], [10, 77, 0, 2], [10, 77, 0, 3]];

fn address(number: usize) -> String {
    Ipv4Addr::from(ADDRESSES[number]).to_string()
}

impl Network {
    /// `None` if `ip` fails.
    fn start(count: usize) -> Option<Self> {
        let switch = NetworkNamespace::new("switch")?;
        if !switch.ip("link add bridge type bridge") || !switch.ip("link set bridge up") {
            return None;
        }
        let directory = tempfile::tempdir().expect("a directory");
        let authority = directory.path().join("0");
        command(&["init", "--dir", text(&authority)]);
        let (mut nodes, mut spaces) = (Vec::new(), Vec::new());
        let seeds = (0..count)
            .map(|number| format!("{}:{PORT}", address(number)))
            .collect::<Vec<_>>()
            .join(",");
        for (number, ip) in ADDRESSES.iter().enumerate().take(count) {
            let space = NetworkNamespace::new(&number.to_string())?;
            let (name, here) = (&space.0, address(number));
            let port = format!("port{number}");
            let connected = switch.ip(&format!(
                "link add {port} type veth peer name mesh netns {name}"
            )) && switch.ip(&format!("link set {port} master bridge up"))
                && space.ip(&format!("addr add {here}/24 dev mesh"))
                && space.ip("link set mesh up");
            if !connected {
                return None;
            }
            let folder = directory.path().join(number.to_string());
            if number > 0 {
                join(&authority, &seeds, &folder);
            }
            let listen = SocketAddr::from((*ip, PORT));
            let settings = settings(&folder, listen, &seeds, &format!("node-{number}"));
            nodes.push(space.within(|| Node::start(&borrowed(&settings))));
            spaces.push(space);
        }
        let network = Self {
            nodes,
            spaces,
            switch,
            _directory: directory,
        };
        network.meet();
        Some(network)
    }

    /// Calls a function with a node, in the namespace of the node.
    fn at<T: Send>(&self, number: usize, does: impl FnOnce(&Node) -> T + Send) -> T {
        self.spaces[number].within(|| does(&self.nodes[number]))
    }

    fn sees(&self, number: usize) -> Vec<Value> {
        self.at(number, nodes)
    }

    fn meet(&self) {
        for number in 0..self.nodes.len() {
            wait_for("the nodes agree", || {
                let all = self.sees(number);
                all.len() == self.nodes.len() && agree(&all)
            });
        }
    }

    /// Adds or deletes routes so that the other nodes get no packets from the third node. It still
    /// receives theirs.
    fn drop_packets_of_third_node(&self, command: &str) -> bool {
        [0, 1].iter().all(|number| {
            let route = format!("route {command} blackhole {}/32", address(*number));
            self.spaces[2].ip(&route)
        })
    }

    /// Waits until all nodes have noticed the partition.
    fn until_parted(&self, sides: &[&[usize]]) {
        for side in sides {
            for number in *side {
                wait_for("the other side counts as unreachable", || {
                    self.at(*number, alive) == side.len()
                });
            }
        }
    }
}

/// The digest that each node reports about itself.
fn digests(network: &Network) -> Vec<Value> {
    let mut digests = Vec::new();
    for number in 0..network.nodes.len() {
        let all = network.sees(number);
        let own = all.iter().find(|node| node["self"] == true);
        digests.extend(own.map(|node| node["digest"].clone()));
    }
    digests
}

/// Sends writes to a node, evenly distributed over the time.
fn write(network: &Network, side: usize, name: &str, writes: u32, time: Duration) -> WriteLog {
    network.at(side, |node| {
        let (mut ledger, begin): (WriteLog, Instant) = (WriteLog::default(), Instant::now());
        for number in 0..writes {
            let username = format!("{name}-{number}");
            // each fifth consumer is deleted again
            let (method, path) = ("PUT", format!("/consumers/{username}"));
            match node.admin.try_send(method, &path, JSON, b"{}") {
                Some(response) if response.status == 200 => {
                    ledger.created.insert(username.clone());
                }
                Some(_) => ledger.rejected += 1,
                None => ledger.unanswered += 1,
            }
            if number % 5 == 4 && ledger.created.remove(&username) {
                match node.admin.try_send("DELETE", &path, &[], "") {
                    Some(response) if response.status == 204 => {
                        ledger.deleted.insert(username);
                    }
                    _ => ledger.unanswered += 1,
                }
            }
            std::thread::sleep((time * (number + 1) / writes).saturating_sub(begin.elapsed()));
        }
        ledger
    })
}

/// Checks a partition: both sides accept writes. Afterwards all nodes have all writes, and one of
/// two consumers with the same name keeps it.
fn check_partition(
    network: &Network,
    how: &str,
    cut: impl FnOnce() -> bool,
    heal: impl FnOnce() -> bool,
) {
    let time = Duration::from_secs(number_of("CLUSTER_PARTITION_SECONDS", 4).into());
    let writes = number_of("CLUSTER_PARTITION_WRITES", 60);
    assert!(cut(), "{how}: cannot cut the network");
    network.until_parted(&[&[0, 1], &[2]]);
    let twin = format!("twin-{}", how.replace(' ', "-"));
    let twins = [0, 2].map(|number| {
        network.at(number, |node| {
            node.admin.add("/consumers", json!({"username": twin}))["id"].clone()
        })
    });
    let ledger = std::thread::scope(|scope| {
        let tasks = [0, 1, 2].map(|side| {
            // both sides get the same number of writes
            let writes = if side == 2 { writes } else { writes / 2 };
            let name = format!("{}-{side}", how.replace(' ', "-"));
            scope.spawn(move || write(network, side, &name, writes, time))
        });
        tasks
            .into_iter()
            .map(|task| task.join().expect("a writer"))
            .fold(WriteLog::default(), WriteLog::join)
    });
    assert_eq!(
        (ledger.rejected, ledger.unanswered),
        (0, 0),
        "{how}: both sides accept writes"
    );
    let begin = Instant::now();
    assert!(heal(), "{how}: cannot repair the network");
    wait_for("all nodes have the same records", || {
        digests(network).windows(2).all(|pair| pair[0] == pair[1])
    });
    let equal = begin.elapsed();
    network.meet();
    let met = begin.elapsed();
    for number in 0..3 {
        network.at(number, |node| ledger.check(node));
    }
    let mut owners = Vec::new();
    for number in 0..3 {
        let (owner, conflicts) = network.at(number, |node| {
            (
                node.admin.get(&format!("/consumers/{twin}")).expect(200)["id"].clone(),
                node.admin.get("/cluster/conflicts").expect(200),
            )
        });
        let loser = twins
            .iter()
            .find(|id| **id != owner)
            .expect("one of the two");
        let shown = conflicts["data"]
            .as_array()
            .expect("a list")
            .iter()
            .filter(|entry| entry["id"] == *loser)
            .count();
        assert_eq!(shown, 1, "{how}: {conflicts}");
        assert!(
            !conflicts["data"]
                .as_array()
                .expect("a list")
                .iter()
                .any(|entry| entry["id"] == owner),
            "{how}: {conflicts}"
        );
        owners.push(owner);
    }
    assert!(
        owners
            .iter()
            .all(|owner| *owner == owners[0] && twins.contains(owner)),
        "{how}: {owners:?} of {twins:?}"
    );
    if time >= Duration::from_secs(300) {
        assert!(
            equal < Duration::from_secs(5),
            "{how}: equal after {equal:?}"
        );
    }
    figure(&format!(
        "{how} for {} s: {} acknowledged writes, 0 lost; equal digests {} ms after, all alive and \
            ready {} ms after",
        time.as_secs(),
        ledger.acknowledged(),
        equal.as_millis(),
        met.as_millis(),
    ));
}

#[test]
#[ignore = "needs namespaces"]
fn both_sides_of_a_partition_accept_writes_and_converge_afterwards() {
    run_in_namespaces(cut_off_one_of_three_nodes);
}

fn cut_off_one_of_three_nodes() {
    let network = Network::start(3).expect("a kernel with bridges and veth");
    check_partition(
        &network,
        "link down",
        || network.switch.ip("link set port2 down"),
        || network.switch.ip("link set port2 up"),
    );
    check_partition(
        &network,
        "one way",
        || network.drop_packets_of_third_node("add"),
        || network.drop_packets_of_third_node("del"),
    );
    for number in 0..3 {
        let ready = network.at(number, |node| node.status.is_ok("/status/ready"));
        assert!(ready);
    }
}
