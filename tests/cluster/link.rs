//! Nodes whose connections can be cut: there is a TCP proxy in front of each node. It recognizes
//! other nodes by their source address, which is the one that they listen on.

use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use support::wait_for;

use super::{Cluster, alive, command, join, node_with, text};

#[derive(Default)]
struct LinkState {
    /// Nodes whose connections are rejected.
    blocked: Vec<IpAddr>,
    /// The address of the client, and both sockets.
    connections: Vec<(IpAddr, [TcpStream; 2])>,
}

/// The TCP proxy in front of a node.
pub struct Link {
    pub address: SocketAddr,
    state: Arc<Mutex<LinkState>>,
}

impl Link {
    pub fn to(node: SocketAddr) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = listener
            .local_addr()
            .expect("a bound socket has an address");
        let state = Arc::<Mutex<LinkState>>::default();
        let shared = state.clone();
        std::thread::spawn(move || {
            while let Ok((outside, from)) = listener.accept() {
                let mut state = shared.lock().expect("a lock");
                if state.blocked.contains(&from.ip()) {
                    continue;
                }
                let Ok(inside) = TcpStream::connect(node) else {
                    continue;
                };
                for (from, to) in [(&outside, &inside), (&inside, &outside)] {
                    let (mut from, mut to) = (
                        from.try_clone().expect("a handle"),
                        to.try_clone().expect("a handle"),
                    );
                    std::thread::spawn(move || {
                        let _ = std::io::copy(&mut from, &mut to);
                        let _ = to.shutdown(Shutdown::Both);
                    });
                }
                state.connections.push((from.ip(), [outside, inside]));
            }
        });
        Self { address, state }
    }

    /// Closes the connections of a client and rejects new ones.
    pub fn block(&self, who: IpAddr) {
        let mut state = self.state.lock().expect("a lock");
        state.blocked.push(who);
        for (_, ends) in state.connections.extract_if(.., |(from, _)| *from == who) {
            ends.iter()
                .for_each(|end| drop(end.shutdown(Shutdown::Both)));
        }
    }

    pub fn mend(&self) {
        self.state.lock().expect("a lock").blocked.clear();
    }
}

/// A cluster whose nodes can be disconnected.
pub struct LinkedCluster {
    pub cluster: Cluster,
    links: Vec<Link>,
}

impl LinkedCluster {
    pub fn start(nodes: u8) -> Self {
        Self::start_with(nodes, &[])
    }

    pub fn start_with(nodes: u8, settings: &[(&str, &str)]) -> Self {
        let mut linked = Self {
            cluster: Cluster {
                directory: tempfile::tempdir().expect("a directory"),
                listens: vec![],
                nodes: vec![],
            },
            links: vec![],
        };
        let cluster = &mut linked.cluster;
        command(&["init", "--dir", text(&cluster.folder(0))]);
        for number in 0..nodes {
            let folder = cluster.folder(number.into());
            let held =
                TcpListener::bind((Ipv4Addr::new(127, 0, 0, 2 + number), 0)).expect("a free port");
            let listen = held.local_addr().expect("a bound socket has an address");
            drop(held);
            let link = Link::to(listen);
            let seeds = linked
                .links
                .first()
                .map(|seed| seed.address.to_string())
                .unwrap_or_default();
            if number > 0 {
                join(&cluster.folder(0), &seeds, &folder);
            }
            let advertise = link.address.to_string();
            let name = format!("node-{number}");
            let node = node_with(
                &folder,
                listen,
                &seeds,
                &name,
                &[&[("cluster_advertise", &*advertise)], settings].concat(),
            );
            cluster.listens.push(listen);
            cluster.nodes.push(node);
            linked.links.push(link);
        }
        cluster.meet();
        linked
    }

    /// Disconnects a node from the others, and waits until both sides have noticed.
    pub fn isolate(&self, alone: usize) {
        self.cut(alone);
        self.until_noticed(alone);
    }

    /// Disconnects a node from the others.
    pub fn cut(&self, alone: usize) {
        for (number, link) in self.links.iter().enumerate() {
            for (other, listen) in self.cluster.listens.iter().enumerate() {
                if (other == alone) != (number == alone) {
                    link.block(listen.ip());
                }
            }
        }
    }

    /// Disconnects two nodes from each other, and waits until both have noticed. Each still reaches
    /// all others.
    pub fn separate(&self, first: usize, second: usize) {
        let Cluster { listens, nodes, .. } = &self.cluster;
        self.links[first].block(listens[second].ip());
        self.links[second].block(listens[first].ip());

        for number in [first, second] {
            wait_for("the other node counts as unreachable", || {
                alive(&nodes[number]) == nodes.len() - 1
            });
        }
    }

    /// Waits until both sides have noticed that a node is disconnected.
    pub fn until_noticed(&self, alone: usize) {
        let nodes = self.cluster.nodes.len();
        for (number, node) in self.cluster.nodes.iter().enumerate() {
            let side = if number == alone { 1 } else { nodes - 1 };
            wait_for("the other side counts as unreachable", || {
                alive(node) == side
            });
        }
    }

    /// Reconnects all nodes and waits until they agree.
    pub fn mend(&self) {
        self.links.iter().for_each(Link::mend);
        self.cluster.meet();
    }
}
