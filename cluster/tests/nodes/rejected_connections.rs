//! Connections that must be rejected. They change nothing, use little memory, and are counted.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cluster::Overview;
use cluster::engine::Acks;
use cluster::id::NodeId;
use cluster::mesh::ca::{self, CertificateAndKey};
use cluster::mesh::frame::{self, Frame, Hello};
use cluster::mesh::tls::{MeshStream, Tls};
use cluster::mesh::{self, Mesh, MeshError, Security};
use rustls::server::Acceptor;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;

use crate::support::{TestCluster, draft, tls, until};

const PATIENCE: Duration = Duration::from_secs(20);

async fn status(cloud: &TestCluster) -> Overview {
    cloud.nodes[0].handle.status().await.expect("a status")
}

/// The number of connections that the first node has rejected.
async fn rejected(cloud: &TestCluster) -> u64 {
    status(cloud).await.traffic.rejected
}

/// Opens a connection to the first node with this certificate.
async fn dial(cloud: &TestCluster, tls: &Tls) -> std::io::Result<Box<dyn MeshStream>> {
    let stream = TcpStream::connect(cloud.nodes[0].address).await?;
    tls.connect(stream)
        .await
        .map(|(stream, _)| stream)
        .map_err(std::io::Error::other)
}

fn hello(node: NodeId) -> Frame {
    Frame::Hello(Hello {
        protocol: 1,
        oldest: 1,
        cluster: "test".into(),
        node,
        advertise: String::new(),
        probe: false,
    })
}

/// Whether the node closes the connection, possibly after sending something.
async fn ends(mut stream: impl AsyncReadExt + Unpin) -> bool {
    let mut said = Vec::new();
    tokio::time::timeout(PATIENCE, stream.read_to_end(&mut said))
        .await
        .is_ok()
}

async fn still_works(cloud: &TestCluster) {
    cloud.until_live(0, cloud.nodes.len() - 1).await;
    let written = cloud.nodes[0]
        .handle
        .write(vec![draft("after", "{}")], Acks::All, PATIENCE)
        .await
        .expect("a write");
    assert_eq!(
        written.applied,
        cloud.nodes.len(),
        "{}",
        cloud.describe().await
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_and_expired_certificates_are_rejected() {
    let cloud = TestCluster::start(2).await;
    let before = rejected(&cloud).await;
    let other = ca::create("other").expect("an authority");
    let stranger = NodeId::random();
    // trusts the cluster's authority, but has a certificate of another one
    let pair = ca::issue(&other, stranger, PATIENCE).expect("a certificate");
    let wrong = Tls::new(
        pair.certificate.as_bytes(),
        pair.key.as_bytes(),
        cloud.ca.certificate.as_bytes(),
    )
    .expect("certificates");
    // issued two hours ago, valid for one hour
    let expired = expired(&cloud.ca, stranger);
    for tls in [wrong, expired] {
        // with TLS 1.3, the client only learns after the handshake that its certificate was
        // rejected
        if let Ok(mut stream) = dial(&cloud, &tls).await {
            let _ = frame::write(&mut stream, &hello(stranger)).await;
            let _ = stream.flush().await;
            assert!(ends(stream).await);
        }
    }
    until("the rejected connections are counted", async || {
        rejected(&cloud).await >= before + 2
    })
    .await;
    still_works(&cloud).await;
    assert_eq!(status(&cloud).await.alive.len(), 1);
}

fn expired(ca: &CertificateAndKey, node: NodeId) -> Tls {
    let now = SystemTime::now();
    valid(
        ca,
        node,
        now - Duration::from_secs(7_200),
        now - Duration::from_secs(3_600),
    )
}

fn valid(ca: &CertificateAndKey, node: NodeId, from: SystemTime, until: SystemTime) -> Tls {
    use rcgen::{CertificateParams, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256};
    let issuer =
        Issuer::from_ca_cert_pem(&ca.certificate, KeyPair::from_pem(&ca.key).expect("a key"))
            .expect("an issuer");
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
    let mut params = CertificateParams::new(vec![node.dns_name()]).expect("a name");
    (params.not_before, params.not_after) = (from.into(), until.into());
    let certificate = params.signed_by(&key, &issuer).expect("a certificate");
    Tls::new(
        certificate.pem().as_bytes(),
        key.serialize_pem().as_bytes(),
        ca.certificate.as_bytes(),
    )
    .expect("certificates")
}

/// The node learns the correct time from its peers, so it must be able to connect.
#[tokio::test]
async fn a_node_whose_clock_is_hours_behind_can_connect() {
    let ca = ca::create("test").expect("an authority");
    let (now, hour) = (SystemTime::now(), Duration::from_secs(3_600));
    let [one, two] = [(); 2].map(|()| valid(&ca, NodeId::random(), now + 2 * hour, now + 3 * hour));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a free port");
    let address = listener
        .local_addr()
        .expect("a bound socket has an address");
    let accept = async {
        let (stream, _) = listener.accept().await.expect("a connection");
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await;
        one.accept(start.expect("the first message")).await
    };
    let connect = async {
        two.connect(
            tokio::net::TcpStream::connect(address)
                .await
                .expect("a connection"),
        )
        .await
    };
    let (accepted, connected) = tokio::join!(accept, connect);
    assert_eq!(
        accepted.map(|(_, peer)| peer.node).expect("a handshake"),
        two.node()
    );
    assert_eq!(
        connected.map(|(_, peer)| peer.node).expect("a handshake"),
        one.node()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_cannot_impersonate_another_one() {
    let cloud = TestCluster::start(2).await;
    let before = rejected(&cloud).await;
    let tls = tls(&cloud.ca, NodeId::random());
    let mut stream = dial(&cloud, &tls).await.expect("a good certificate");
    frame::write(&mut stream, &hello(cloud.nodes[1].node))
        .await
        .expect("a frame");
    stream.flush().await.expect("a frame");
    assert!(ends(stream).await);
    until("the rejected connection is counted", async || {
        rejected(&cloud).await > before
    })
    .await;
    still_works(&cloud).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_to_an_unexpected_node_is_closed() {
    let cloud = TestCluster::start(1).await;
    let impostor = NodeId::random();
    let config = mesh::MeshConfig {
        node: impostor,
        cluster: "test".into(),
        name: None,
        listen: ([127, 0, 0, 1], 0).into(),
        advertise: String::new(),
        seeds: vec![],
        security: Security::Tls(tls(&cloud.ca, NodeId::random())),
    };
    let (events, _heard) = tokio::sync::mpsc::channel(1);
    assert!(matches!(
        Mesh::start(config, [].into(), None, events).await,
        Err(MeshError::OtherNode { .. })
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_without_a_node_name_are_rejected() {
    use rcgen::{CertificateParams, KeyPair};
    let key = KeyPair::generate().expect("a key");
    for names in [
        vec!["localhost".to_owned()],
        vec![NodeId(1).dns_name(), NodeId(2).dns_name()],
        vec![],
    ] {
        let certificate = CertificateParams::new(names)
            .expect("names")
            .self_signed(&key)
            .expect("a certificate");
        let pem = certificate.pem();
        assert!(
            Tls::new(
                pem.as_bytes(),
                key.serialize_pem().as_bytes(),
                pem.as_bytes()
            )
            .is_err()
        );
    }
}

/// Opens a connection as a member of the cluster.
async fn join(cloud: &TestCluster, tls: &Tls, node: NodeId) -> Box<dyn MeshStream> {
    let mut stream = dial(cloud, tls).await.expect("a good certificate");
    frame::write(&mut stream, &hello(node))
        .await
        .expect("a frame");
    stream.flush().await.expect("a frame");
    frame::read(&mut stream, frame::MAX_HELLO)
        .await
        .expect("a frame")
        .expect("a response");
    stream
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_and_repeated_frames_of_a_member_change_nothing() {
    let cloud = TestCluster::start(2).await;
    let node = NodeId::random();
    let tls: Arc<Tls> = tls(&cloud.ca, node);
    let before = status(&cloud).await;
    // invalid frames are counted and skipped, and so are unexpected acknowledgements
    let mut stream = join(&cloud, &tls, node).await;
    let nonsense = Frame::Message(vec![0xee; 5_000]);
    let ack = Frame::Message(
        cluster::wire::Message::Ack {
            seq: 7,
            rejected: 0,
        }
        .encode(),
    );
    let part = cluster::wire::PushPart {
        group: 1,
        part: 0,
        of: 1,
        after: vec![],
        until: cluster::clock::Stamp::ZERO,
    };
    let unreadable = cluster::wire::Message::Push {
        seq: 1,
        part,
        records: vec![cluster::wire::EncodedRecord(vec![9; 100])],
    };
    for frame in [
        &nonsense,
        &ack,
        &ack,
        &nonsense,
        &Frame::Message(unreadable.encode()),
        &Frame::Gossip(vec![0xff; 900]),
    ] {
        frame::write(&mut stream, frame).await.expect("a frame");
    }
    stream.flush().await.expect("frames");
    until("the invalid frames are counted", async || {
        status(&cloud).await.traffic.undecodable >= before.traffic.undecodable + 2
    })
    .await;
    // truncated and too large frames close the connection
    let mut stream = join(&cloud, &tls, node).await;
    stream
        .write_all(&Frame::Message(vec![1; 1_000]).encode()[..500])
        .await
        .expect("half a frame");
    stream.shutdown().await.expect("an end");
    assert!(ends(stream).await);
    let mut stream = join(&cloud, &tls, node).await;
    stream
        .write_all(&u32::MAX.to_be_bytes())
        .await
        .expect("a length");
    stream.flush().await.expect("a length");
    assert!(ends(stream).await);
    still_works(&cloud).await;
    let after = status(&cloud).await;
    assert_eq!(after.status.digest.count, before.status.digest.count + 1);
    assert_eq!(after.status.counters.unreadable, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_does_not_use_memory() {
    let cloud = TestCluster::start(2).await;
    let before = rejected(&cloud).await;
    let memory = resident();
    let garbage = vec![0xa5_u8; 1024 * 1024];
    let mut sent = 0_usize;
    // each connection is closed after a few bytes, so many are needed
    let begin = tokio::time::Instant::now();
    while sent < 100 * 1024 * 1024 && begin.elapsed() < PATIENCE {
        let Ok(mut stream) = TcpStream::connect(cloud.nodes[0].address).await else {
            continue;
        };
        while let Ok(bytes) = stream.write(&garbage).await {
            sent += bytes;
        }
    }
    // hundreds of connections that send nothing
    let mut silent = Vec::new();
    for _ in 0..200 {
        silent.push(
            TcpStream::connect(cloud.nodes[0].address)
                .await
                .expect("a connection"),
        );
    }
    until("the rejected connections are counted", async || {
        rejected(&cloud).await > before + 50
    })
    .await;
    let grown = resident().saturating_sub(memory);
    assert!(
        grown < 64 * 1024 * 1024,
        "memory grew by {grown} bytes after {sent}"
    );
    drop(silent);
    still_works(&cloud).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_behind_a_burst_waits_for_its_turn() {
    let cloud = TestCluster::start(1).await;
    let member = tls(&cloud.ca, NodeId::random());

    // These are more connections than can be in their handshake at the same time.
    let mut burst = Vec::new();
    for _ in 0..200 {
        let connection = TcpStream::connect(cloud.nodes[0].address).await;
        burst.push(connection.expect("a connection"));
    }
    let last = burst.pop().expect("a connection");
    drop(burst);

    let handshake = member.connect(last).await;
    assert!(handshake.is_ok(), "the last connection was rejected");
}

/// Memory of this process in bytes, from Linux.
fn resident() -> usize {
    let status = std::fs::read_to_string("/proc/self/statm").expect("Linux");
    status
        .split(' ')
        .nth(1)
        .and_then(|pages| pages.parse::<usize>().ok())
        .expect("a number")
        * 4_096
}

fn without_tls(listen: [u8; 4]) -> mesh::MeshConfig {
    mesh::MeshConfig {
        node: NodeId::random(),
        cluster: "test".into(),
        name: None,
        listen: (listen, 0).into(),
        advertise: String::new(),
        seeds: vec![],
        security: Security::Plaintext,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_tls_only_loopback_addresses_are_allowed() {
    let (events, _heard) = tokio::sync::mpsc::channel(1);
    assert!(matches!(
        Mesh::start(without_tls([0, 0, 0, 0]), [].into(), None, events.clone()).await,
        Err(MeshError::NotLoopback(_))
    ));
    let loopback = without_tls([127, 0, 0, 1]);
    assert!(Mesh::start(loopback, [].into(), None, events).await.is_ok());
}
