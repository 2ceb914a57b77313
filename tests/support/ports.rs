//! Free ports of 127.0.0.1 for servers that tests start. No two tests get the same port.
//!
//! Each test process reserves blocks of ports by binding an abstract Unix socket with the
//! block's number. Like the ports, these names are shared by all users, and need no files.
//!
//! The blocks are outside the kernel's range of ephemeral ports, so that a server can be restarted
//! on its port: no other socket gets it in the meantime.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::sync::{Mutex, PoisonError};

/// Above the usual ports of servers.
const FIRST: u16 = 10_000;
const BLOCK: u16 = 32;

/// The ports that this process has reserved.
static TAKEN: Mutex<ReservedPorts> = Mutex::new(ReservedPorts {
    left: Vec::new(),
    locks: Vec::new(),
});

struct ReservedPorts {
    /// The unused ports of the last block.
    left: Vec<u16>,
    /// The locks of all blocks.
    locks: Vec<UnixDatagram>,
}

impl ReservedPorts {
    fn next(&mut self) -> SocketAddr {
        loop {
            let Some(port) = self.left.pop() else {
                self.take_block();
                continue;
            };
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            // another program may already listen on this port
            if TcpListener::bind(address).is_ok() {
                return address;
            }
        }
    }

    fn take_block(&mut self) {
        let mut blocks = blocks(&ephemeral());
        // not the blocks of the previous process: its clients may still try to connect
        let start = std::process::id() as usize % blocks.len().max(1);
        blocks.rotate_left(start);
        for block in blocks {
            let name = unix::SocketAddr::from_abstract_name(format!("troop-test-ports-{block}"));
            match UnixDatagram::bind_addr(&name.expect("a short name")) {
                Ok(lock) => {
                    self.left = (block..block + BLOCK).rev().collect();
                    return self.locks.push(lock);
                }
                Err(error) if error.kind() == ErrorKind::AddrInUse => (),
                Err(error) => panic!("ports cannot be locked: {error}"),
            }
        }
        panic!("all ports are taken by other tests");
    }
}

/// The ports that the kernel assigns to sockets that are bound to port 0.
fn ephemeral() -> RangeInclusive<u16> {
    let text = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").expect("Linux");
    let bounds: Vec<u16> = text
        .split_whitespace()
        .map(|bound| bound.parse().expect("a port"))
        .collect();
    bounds[0]..=bounds[1]
}

/// The first ports of all blocks outside of that range.
fn blocks(ephemeral: &RangeInclusive<u16>) -> Vec<u16> {
    (FIRST..=u16::MAX - BLOCK)
        .step_by(BLOCK.into())
        .filter(|block| block + (BLOCK - 1) < *ephemeral.start() || block > ephemeral.end())
        .collect()
}

/// Free ports that no other test gets.
pub fn free_ports<const N: usize>() -> [SocketAddr; N] {
    let mut taken = TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
    std::array::from_fn(|_| taken.next())
}

#[test]
fn blocks_are_outside_the_ephemeral_port_range() {
    let blocks = blocks(&(32_768..=60_999));
    assert!(blocks.len() > 500);
    assert!(
        blocks
            .iter()
            .all(|block| block + (BLOCK - 1) < 32_768 || *block > 60_999)
    );
}

#[test]
fn no_port_is_given_twice() {
    let mut other = ReservedPorts {
        left: Vec::new(),
        locks: Vec::new(),
    };
    let all: std::collections::BTreeSet<_> = (0..2 * BLOCK)
        .flat_map(|_| [free_ports::<1>()[0], other.next()])
        .collect();
    assert_eq!(all.len(), 4 * usize::from(BLOCK), "no port is given twice");
    assert!(
        all.iter()
            .all(|address| !ephemeral().contains(&address.port()))
    );
}
