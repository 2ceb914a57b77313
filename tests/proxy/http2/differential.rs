//! Random requests, which are judged by the RFC or sent by the h2 crate.

use bytes::BytesMut;
use http::{HeaderName, HeaderValue};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use troop_proxy::server::http2::session::Http2Session;

use super::*;

/// The target and the sorted fields of a request.
type Decoded = (Vec<u8>, Vec<(Vec<u8>, Vec<u8>)>);

fn decoded<'a>(target: &[u8], fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Decoded {
    let mut fields: Vec<_> = fields.map(|(n, v)| (n.to_vec(), v.to_vec())).collect();
    fields.sort();
    (target.to_vec(), fields)
}

/// The first request of a connection that arrives in pieces of this size.
fn read_by_troop(bytes: &[u8], piece: usize) -> Option<Decoded> {
    let mut session = Http2Session::new(&ClientLimits::default());
    let mut input = BytesMut::new();
    for piece in bytes.chunks(piece) {
        input.extend_from_slice(piece);
        if session.receive(&mut input).unwrap().is_some() {
            let section = session.section();
            return Some(decoded(section.target(), section.headers.iter()));
        }
    }
    None
}

/// Whether RFC 9113 allows a request with these fields (sections 8.1.1 to 8.3.1).
fn is_well_formed(fields: &[(&str, &str)], has_body: bool) -> bool {
    let pseudo = fields.iter().take_while(|(name, _)| name.starts_with(':'));
    let mut names: Vec<&str> = pseudo.map(|(name, _)| *name).collect();
    let regular = &fields[names.len()..];
    names.retain(|name| *name != ":authority");
    names.sort_unstable();

    let is_name = |c: char| matches!(c, 'a'..='z' | '0'..='9') || "!#$%&'*+-.^_`|~".contains(c);
    let is_allowed = |&(name, value): &(&str, &str)| match name {
        "connection" | "transfer-encoding" => false,
        "te" => value == "trailers",
        "content-length" => value == "0" || has_body && value == "7",
        _ => name.chars().all(is_name),
    };
    let has_valid_value = |&(name, value): &(&str, &str)| match name {
        ":path" => !value.contains(|c: char| c == ' ' || c.is_ascii_control()),
        _ => !value.contains(|c: char| c != '\t' && c.is_ascii_control()),
    };
    names == [":method", ":path", ":scheme"]
        && regular.iter().all(is_allowed)
        && fields.iter().all(has_valid_value)
}

/// The start of a connection with a request, and what it means unless it is malformed.
fn random_request(rng: &mut SmallRng) -> (Vec<u8>, Option<Decoded>) {
    let any = char::from(rng.random_range(0..128u8));
    let name = format!("x{any}");
    let paths = [format!("/a{any}b"), format!("/?a{any}b"), "/ü".to_owned()];
    let path = paths.choose(rng).unwrap().as_str();
    let value = format!("a{any}b");
    let mut fields = vec![
        (":method", "POST"),
        (":scheme", "https"),
        (":authority", "a.test"),
        (":path", path),
        ("x-a", "1"),
    ];
    let others = [
        (name.as_str(), "1"),
        ("x-a", value.as_str()),
        ("te", "trailers"),
        ("te", "gzip"),
        ("trailer", "x-a"),
        ("transfer-encoding", "chunked"),
        ("connection", "close"),
        ("content-length", "0"),
        ("content-length", "7"),
        ("content-length", "-1"),
        (":path", "/"),
        (":status", "200"),
    ];
    let at = rng.random_range(0..fields.len());
    match rng.random_range(0..6u8) {
        0 => _ = fields.remove(at),
        1 => fields.swap(0, at),
        _ => fields.push(*others.choose(rng).unwrap()),
    }

    let section = block(&fields);
    let flags = rng.random_range(0..=END_STREAM) | PADDED | PRIORITIZED;
    let (first, rest) = section.split_at(rng.random_range(0..10usize));
    let first = [&[2, 0, 0, 0, 0, 9][..], first, &[0, 0]].concat();
    let bytes = [
        PREFACE.to_vec(),
        frame(SETTINGS, 0, 0, ""),
        frame(HEADERS, flags, 1, first),
        frame(CONTINUATION, END_HEADERS, 1, rest),
    ];

    let target = path.split('#').next().unwrap();
    let regular = fields.iter().filter(|(name, _)| !name.starts_with(':'));
    let regular = regular.map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    let is_valid = is_well_formed(&fields, flags & END_STREAM == 0);
    let meaning = is_valid.then(|| decoded(target.as_bytes(), regular));
    (bytes.concat(), meaning)
}

#[test]
fn requests_are_accepted_as_the_rfc_says_and_never_close_the_connection() {
    let mut rng = SmallRng::seed_from_u64(1);
    let mut accepted = 0;
    for _ in 0..2000 {
        let (bytes, meaning) = random_request(&mut rng);
        let read = read_by_troop(&bytes, rng.random_range(1..200usize));
        assert_eq!(read, meaning, "{}", bytes.escape_ascii());
        accepted += usize::from(read.is_some());
    }
    assert!((400..1600).contains(&accepted), "{accepted}");
}

/// Fields that often repeat, and sometimes need CONTINUATION.
fn random_fields(rng: &mut SmallRng) -> HeaderMap {
    let mut fields = HeaderMap::new();
    for _ in 0..rng.random_range(1..20u8) {
        let name = HeaderName::try_from(format!("x-{}", rng.random_range(0..20u8))).unwrap();
        let length = *[0usize, 0, 1, 10, 127].choose(rng).unwrap();
        let last = *[b'#', b'z', 0xff].choose(rng).unwrap();
        let bytes = (0..length).map(|_| rng.random_range(b'!'..=last));
        let value: Vec<u8> = bytes.filter(|byte| *byte != 0x7f).collect();
        fields.append(name, HeaderValue::from_bytes(&value).unwrap());
    }
    if rng.random_bool(0.1) {
        fields.append("x-large", "X".repeat(20_000).parse().unwrap());
    }
    fields
}

/// Sends a body and trailers, and either expects them back or cancels the request.
async fn echo(client: SendRequest<Bytes>, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut client = client.ready().await.unwrap();
    let mut head = super::request("POST", "/pipe", &[]);
    *head.headers_mut() = random_fields(&mut rng);
    let (response, mut stream) = client.send_request(head, false).unwrap();
    let mut body = Vec::new();
    for byte in 0..rng.random_range(0..8u8) {
        let piece = vec![byte; *[1usize, 900, 16_384, 100_000].choose(&mut rng).unwrap()];
        body.extend_from_slice(&piece);
        stream.send_data(piece.into(), false).unwrap();
        tokio::task::yield_now().await;
    }
    let trailers = random_fields(&mut rng);
    stream.send_trailers(trailers.clone()).unwrap();
    let response = response.await.unwrap();
    if rng.random_bool(0.8) {
        let echoed = read(response.into_body()).await.unwrap();
        assert!(echoed.0 == body, "seed {seed}");
        assert_eq!(echoed.1, Some(trailers), "seed {seed}");
    }
}

#[test]
fn concurrent_streams_are_echoed_with_any_settings() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let mut rng = SmallRng::seed_from_u64(2);
        for (window, table) in [(3000, 0), (20_000, 200), (65_535, 4096), (1 << 24, 65_536)] {
            let tcp = Frames::connect(site.address).await.0;
            let mut builder = h2::client::Builder::new();
            builder.initial_window_size(window).header_table_size(table);
            // on a busy machine, the frames of a cancelled stream can be very late
            builder.reset_stream_duration(Duration::from_secs(600));
            let (client, connection) = builder.handshake::<_, Bytes>(tcp).await.unwrap();
            tokio::task::spawn_local(connection);
            let mut streams = tokio::task::JoinSet::new();
            for _ in 0..30 {
                streams.spawn_local(echo(client.clone(), rng.random()));
            }
            streams.join_all().await;
        }
    });
}
