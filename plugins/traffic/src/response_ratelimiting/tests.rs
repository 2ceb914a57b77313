use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde_json::json;
use troop_plugin::exchange::Credential;
use troop_plugin::reply::ReplyBody;
use troop_plugin::testing::{consumer, exchange, plugin, rejected_config, run, values};

use super::*;

fn at(seconds: u64) -> Exchange {
    let mut x = exchange("GET", "/", &[]);
    x.timing.started_at = SystemTime::UNIX_EPOCH + Duration::from_secs(1_709_295_300 + seconds);
    x
}

/// The status and what is left of video and sms, by minute and hour, after an answer with these
/// costs.
fn answer(plugin: &ResponseRateLimiting, costs: &str) -> (u16, [String; 3]) {
    let mut x = at(0);
    run(Plugin::access(plugin, &mut x)).unwrap();
    x.response.status = 200;
    x.response.headers.append("X-Kong-Limit", costs);
    plugin.header_filter(&mut x);
    let left = ["video-minute", "video-hour", "sms-minute"];
    let left = left.map(|name| {
        values(
            &x.response.headers,
            &format!("X-RateLimit-Remaining-{name}"),
        )
        .concat()
    });
    assert!(!x.response.headers.contains("x-kong-limit"));
    (x.response.status, left)
}

#[test]
fn counts_what_the_upstream_says() {
    let plugin: ResponseRateLimiting =
        plugin(json!({"limits": {"video": {"minute": 4, "hour": 100}, "sms": {"minute": 2}}}));
    for (costs, status, left) in [
        ("video=1", 200, ["3", "99", "2"]),
        ("video=2,sms=1", 200, ["1", "97", "1"]),
        ("sms=1", 200, ["1", "97", "0"]),
        ("sms=1", 429, ["1", "97", "0"]),
        (" video = 9 ", 200, ["0", "88", "0"]),
        ("video=1", 429, ["0", "87", "0"]),
        ("other=5", 200, ["0", "88", "0"]),
        ("video=x", 200, ["0", "88", "0"]),
        ("video=-2", 200, ["0", "90", "0"]),
    ] {
        assert_eq!(
            answer(&plugin, costs),
            (status, left.map(str::to_owned)),
            "{costs}"
        );
    }
    let mut x = at(0);
    run(Plugin::access(&plugin, &mut x)).unwrap();
    let told = ["video", "sms"]
        .map(|name| values(&x.request.headers, &format!("X-RateLimit-Remaining-{name}")).concat());
    assert_eq!(told, ["-6", "0"]);
    let mut x = at(60);
    run(Plugin::access(&plugin, &mut x)).unwrap();
    assert_eq!(
        values(&x.request.headers, "X-RateLimit-Remaining-video"),
        ["4"]
    );
}

#[test]
fn costs_are_counted_by_consumer_credential_or_address() {
    // whether a request of another consumer, and one with another credential, has its own limit
    for (limit_by, expected) in [
        ("consumer", [true, false]),
        ("credential", [true, true]),
        ("ip", [false, false]),
    ] {
        let config = json!({"limit_by": limit_by, "header_name": "X-Cost",
            "limits": {"video": {"minute": 5}}, "block_on_first_violation": true});
        let plugin: ResponseRateLimiting = plugin(config);
        let [ann, bob] = ["ann", "bob"].map(|name| Arc::new(consumer(name)));
        let clients = [(&ann, "1"), (&bob, "2"), (&ann, "3")];
        let passed = clients.map(|(consumer, credential)| {
            let mut x = at(0);
            x.authenticated.consumer = Some(Arc::clone(consumer));
            x.authenticated.credential = Some(Credential {
                id: credential.to_owned(),
                consumer: Some(consumer.id),
            });
            let passed = run(Plugin::access(&plugin, &mut x)).is_ok();
            x.response.headers.append("X-Cost", "video=5");
            plugin.header_filter(&mut x);
            passed
        });
        assert_eq!(passed[1..], expected, "{limit_by}");
    }
}

#[test]
fn a_refused_answer_is_empty() {
    let plugin: ResponseRateLimiting =
        plugin(json!({"limits": {"video": {"minute": 1}}, "hide_client_headers": true}));
    answer(&plugin, "video=1");
    let mut x = at(0);
    run(Plugin::access(&plugin, &mut x)).unwrap();
    x.response.body = Body::from(bytes::Bytes::from_static(b"secret"));
    for (name, value) in [
        ("X-Kong-Limit", "video=1"),
        ("Content-Length", "6"),
        ("Content-Type", "text/plain"),
        ("X-Own", "1"),
    ] {
        x.response.headers.append(name, value);
    }
    plugin.header_filter(&mut x);
    assert_eq!(
        (
            x.response.status,
            x.response.body.is_empty(),
            x.response.headers.len()
        ),
        (429, true, 1)
    );
}

#[test]
fn blocks_at_the_first_violation() {
    let plugin: ResponseRateLimiting =
        plugin(json!({"limits": {"video": {"minute": 2}}, "block_on_first_violation": true}));
    assert_eq!(answer(&plugin, "video=3").0, 200);
    let reply = run(Plugin::access(&plugin, &mut at(0))).unwrap_err();
    assert_eq!(reply.status, 429);
    assert_eq!(
        reply.body,
        ReplyBody::Message("API rate limit exceeded for 'video'".to_owned())
    );
}

#[test]
fn a_rejection_says_when_the_last_window_that_the_client_needs_ends() {
    // The requests arrive at the start of a minute, 45 minutes before the end of the hour.
    let limits = json!({"sms": {"minute": 1, "day": 9}, "video": {"minute": 1, "hour": 1}});
    let blocking: ResponseRateLimiting =
        plugin(json!({"limits": limits, "block_on_first_violation": true}));
    answer(&blocking, "sms=1,video=1");
    let reply = run(Plugin::access(&blocking, &mut at(0))).unwrap_err();
    assert_eq!(values(&reply.headers, "Retry-After"), ["2700"]);

    let lenient: ResponseRateLimiting = plugin(json!({"limits": limits}));
    answer(&lenient, "sms=1,video=1");
    for (costs, seconds) in [("sms=1", "60"), ("video=1", "2700"), ("other=1", "")] {
        let mut x = at(0);
        run(Plugin::access(&lenient, &mut x)).unwrap();
        x.response.headers.append("X-Kong-Limit", costs);
        lenient.header_filter(&mut x);
        assert_eq!(values(&x.response.headers, "Retry-After").concat(), seconds);
    }
}

#[test]
fn refuses_configurations_in_kongs_words() {
    let refused = rejected_config::<ResponseRateLimiting>;
    assert_eq!(
        refused(json!({})),
        json!({"config": {"limits": "required field missing"}})
    );
    assert_eq!(
        refused(json!({"limits": {}})),
        json!({"config": {"limits": "length must be at least 1"}})
    );
    assert_eq!(
        refused(json!({"limits": {"a": {}}})),
        json!({"config": {"limits": {"@entity": ["at least one of these fields must be \
            non-empty: 'second', 'minute', 'hour', 'day', 'month', 'year'"]}}})
    );
    assert_eq!(
        refused(json!({"limits": {"a": {"minute": 5, "hour": 3}}})),
        json!({"config": {"limits": "the limit for hour(3.0) cannot be lower than the limit \
            for minute(5.0)"}})
    );
}
