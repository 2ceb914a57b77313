//! The tokens that users see are read as they were written.

use std::time::Duration;

use cluster::ConsistencyToken;
use cluster::clock::Stamp;
use cluster::id::{NodeId, RecordKey};
use cluster::mesh::ca::{JoinToken, create};
use cluster::record::RecordVersion;

#[test]
fn tokens_are_parsed_as_formatted() {
    let version = RecordVersion {
        life: 3,
        stamp: Stamp::new(5, 1, NodeId::random()),
    };
    let token = ConsistencyToken {
        key: RecordKey::new("routes", "a;b"),
        version,
    };
    assert_eq!(
        token
            .to_string()
            .parse::<ConsistencyToken>()
            .expect("a token"),
        token
    );
    assert!("1;2;3".parse::<ConsistencyToken>().is_err());
}

#[test]
fn tokens_are_parsed_as_formatted_and_do_not_log_the_key() {
    let ca = create("test").expect("an authority");
    let token = JoinToken::issue(
        &ca,
        NodeId::random(),
        vec!["10.0.0.1:8005".into()],
        Duration::from_secs(60),
    )
    .expect("a token");
    assert_eq!(
        JoinToken::from_text(&format!(" {}\n", token.to_text())).expect("a token"),
        token
    );
    assert!(!format!("{token:?}").contains("PRIVATE"));
    for text in [
        "",
        "troop-join-1:",
        "troop-join-1:0",
        "troop-join-1:zz",
        "troop-join-2:00",
        "troop-join-1:ffffffffffffffffffff",
    ] {
        assert!(JoinToken::from_text(text).is_err(), "{text}");
    }
}
