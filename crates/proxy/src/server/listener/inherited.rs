//! Passes the sockets of listeners from one process to the next in an upgrade.

use std::io;

use socket2::Socket;
use troop_model::listen::Listen;

use super::BoundListener;

/// The sockets of a listener, in the order of the workers.
pub fn sockets_of(bound: &BoundListener) -> &[Socket] {
    &bound.sockets
}

/// A listener with sockets that another process has opened with the options in `listen`.
pub fn listener(listen: Listen, sockets: Vec<Socket>) -> io::Result<BoundListener> {
    let first = sockets.first().ok_or(io::ErrorKind::InvalidInput)?;
    Ok(BoundListener {
        address: first.local_addr()?.as_socket().unwrap_or(listen.address),
        listen,
        is_stream: false,
        sockets,
    })
}

/// Whether these sockets can serve `listen`. The other options can be changed on an open socket.
pub fn fits(bound: &BoundListener, listen: &Listen) -> bool {
    let own = &bound.listen;
    (own.address, own.udp) == (listen.address, listen.udp)
        && (own.address.is_ipv4() || own.ipv6only == listen.ipv6only)
}

/// Takes the sockets for `listen` out of `inherited`, or opens new ones for this number of workers.
pub fn take_or_open(
    inherited: &mut Vec<BoundListener>,
    listen: &Listen,
    workers: usize,
) -> io::Result<BoundListener> {
    let Some(position) = inherited.iter().position(|bound| fits(bound, listen)) else {
        return BoundListener::new(listen, workers);
    };

    let mut bound = inherited.swap_remove(position);
    bound.adopt(listen)?;
    Ok(bound)
}
