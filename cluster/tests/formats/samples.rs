//! A value of everything that is encoded. Fields of the same type have different values, so that
//! their order shows.

use cluster::clock::Stamp;
use cluster::engine::{Meta, Suspect};
use cluster::id::{NodeId, RecordKey};
use cluster::mesh::ca::{CertificateAndKey, JoinToken};
use cluster::mesh::frame::{Frame, Hello};
use cluster::record::{Claim, Record, RecordVersion};
use cluster::replica::Digest;
use cluster::wire::{
    BucketSummary, Cursor, EncodedRecord, Message, PushPart, RecordSummary, TakenValue, WantedValue,
};

pub const DIGEST: Digest = Digest {
    root: u128::MAX - 7,
    count: 8,
    horizon: 9,
};

fn stamp(counter: u16) -> Stamp {
    Stamp::new(1_790_000_000_000, counter, NodeId(u128::MAX - 1))
}

fn version(counter: u16) -> RecordVersion {
    RecordVersion {
        life: 3,
        stamp: stamp(counter),
    }
}

fn key() -> RecordKey {
    RecordKey::new("routes", "r")
}

pub fn record() -> Record {
    let claims = vec![Claim {
        field: "name".into(),
        value: "orders".into(),
        since: stamp(2),
        exclusive: true,
    }];
    let parents = vec![RecordKey::new("services", "s")];
    let body = Some(b"{}".as_slice().into());
    Record::new(
        key(),
        version(4),
        version(3),
        stamp(1),
        parents,
        claims,
        body,
    )
    .expect("a record")
}

pub fn meta() -> Meta {
    let suspects = vec![Suspect {
        key: key(),
        version: version(1),
        crashes: 2,
    }];
    Meta {
        horizon: 3,
        synced_at_wall: 4,
        ever_ready: true,
        suspects,
        contact: None,
        last_write: None,
        min_time: None,
    }
}

pub fn join_token() -> JoinToken {
    let pair = CertificateAndKey {
        certificate: "certificate".into(),
        key: "key".into(),
    };
    JoinToken {
        node: NodeId(7),
        pair,
        ca: "ca".into(),
        seeds: vec!["node-a:8005".into()],
    }
}

pub fn frames() -> Vec<Frame> {
    vec![
        Frame::Hello(Hello {
            protocol: 3,
            oldest: 2,
            cluster: "troop".into(),
            node: NodeId(7),
            advertise: "node-a:8005".into(),
            probe: true,
        }),
        Frame::Ping { sent: 1 },
        Frame::Pong { sent: 1, wall: 2 },
        Frame::Message(vec![1]),
        Frame::Gossip(vec![2]),
        Frame::Revoked,
    ]
}

pub fn messages() -> Vec<Message> {
    let (session, round, ticket, digest) = (10, 11, 12, DIGEST);
    let records = || vec![EncodedRecord(vec![13, 14])];
    let seen = || vec![stamp(5)];
    let part = PushPart {
        group: 2,
        part: 3,
        of: 4,
        after: seen(),
        until: stamp(6),
    };
    let wanted = vec![WantedValue {
        key: key(),
        field: "name".into(),
        value: "orders".into(),
    }];
    let taken = vec![TakenValue {
        at: 1,
        by: key(),
        version: version(1),
    }];
    let summaries = vec![BucketSummary {
        bucket: 1,
        sum: 2,
        records: vec![RecordSummary::of(&record())],
    }];
    let from = Cursor {
        bucket: 1,
        after: Some(key()),
    };
    vec![
        Message::Push {
            seq: 1,
            part,
            records: records(),
        },
        Message::Ack {
            seq: 1,
            rejected: 2,
        },
        Message::Claim {
            round,
            stamp: stamp(1),
            wanted,
        },
        Message::ClaimResult { round, taken },
        Message::Compare {
            session,
            sums: vec![1, u128::MAX],
        },
        Message::Compared {
            session,
            digest,
            ready: true,
            seen: seen(),
            buckets: vec![2],
            records: Some(records()),
        },
        Message::GetSummaries {
            session,
            buckets: vec![1, 2],
        },
        Message::Summaries { session, summaries },
        Message::GetRecords {
            session,
            keys: vec![key()],
        },
        Message::Records {
            session,
            covered: 2,
            records: records(),
        },
        Message::GetSnapshot { session, from },
        Message::Snapshot {
            session,
            records: records(),
            next: Some(Cursor::START),
        },
        Message::Stale { horizon: 1 },
        Message::GetProgress {
            round,
            seen: seen(),
        },
        Message::Progress {
            round,
            digest,
            seen: seen(),
        },
        Message::STOPPING,
        Message::ReleaseClaim { stamp: stamp(1) },
        Message::Query {
            ticket,
            topic: "report".into(),
            body: vec![1, 2],
        },
        Message::QueryResult {
            ticket,
            body: Some(vec![3]),
        },
    ]
}
