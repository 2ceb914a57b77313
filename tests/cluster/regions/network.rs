//! The network between regions: TCP relays that delay all bytes, and lose none.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

/// The number of reads that can be on their way in one direction, and the size of each.
const IN_FLIGHT: usize = 256;
const READ_SIZE: usize = 4 << 10;

/// Where a relay can lead, and how long bytes take in each direction.
pub type Destination = (SocketAddr, Duration);

/// A relay that has its address, but doesn't accept connections yet.
pub struct Relay {
    pub address: SocketAddr,
    socket: TcpSocket,
}

impl Relay {
    pub fn new() -> Self {
        let socket = TcpSocket::new_v4().expect("a socket");
        let any_port = (Ipv4Addr::LOCALHOST, 0).into();
        socket.bind(any_port).expect("a free port");
        Self {
            address: socket.local_addr().expect("it is bound"),
            socket,
        }
    }

    /// Passes each connection on to the first destination that accepts it, as a load balancer with
    /// backup servers does.
    pub async fn serve(self, destinations: Vec<Destination>) {
        let listener: TcpListener = self.socket.listen(4_096).expect("it listens");
        let destinations = Arc::new(destinations);
        loop {
            let (client, _) = listener.accept().await.expect("enough descriptors");
            tokio::spawn(relay(client, Arc::clone(&destinations)));
        }
    }
}

async fn relay(client: TcpStream, destinations: Arc<Vec<Destination>>) {
    for (address, delay) in destinations.iter() {
        let Ok(server) = TcpStream::connect(address).await else {
            continue;
        };
        for socket in [&client, &server] {
            let _ = socket.set_nodelay(true);
        }

        // The handshake of TCP takes a round trip too.
        tokio::time::sleep(2 * *delay).await;
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        tokio::join!(
            carry(from_client, to_server, *delay),
            carry(from_server, to_client, *delay)
        );
        return;
    }
}

/// Copies one direction of a connection until it ends.
async fn carry(mut source: OwnedReadHalf, mut target: OwnedWriteHalf, delay: Duration) {
    let (sender, mut on_their_way) = mpsc::channel::<(Instant, Vec<u8>)>(IN_FLIGHT);

    let reading = async move {
        let mut buffer = vec![0; READ_SIZE];
        while let Ok(length @ 1..) = source.read(&mut buffer).await {
            let piece = (Instant::now() + delay, buffer[..length].to_vec());
            if sender.send(piece).await.is_err() {
                break;
            }
        }
    };
    let writing = async move {
        while let Some((arrival, bytes)) = on_their_way.recv().await {
            sleep_until(arrival).await;
            if target.write_all(&bytes).await.is_err() {
                break;
            }
        }
    };
    tokio::join!(reading, writing);
}
