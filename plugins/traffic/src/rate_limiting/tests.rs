use std::sync::Arc;
use std::time::SystemTime;

use serde_json::json;
use troop_http::Headers;
use troop_plugin::testing::{consumer, exchange, plugin, rejected_config, run, values};

use super::*;

/// A quarter past noon, 2024-03-01.
fn moment() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(1_709_295_300)
}

fn at(seconds: u64, headers: &[(&str, &str)]) -> Exchange {
    let mut x = exchange("GET", "/here", headers);
    x.timing.started_at = moment() + Duration::from_secs(seconds);
    x
}

fn ask(plugin: &RateLimiting, x: &mut Exchange) -> Result<Headers, Reply> {
    run(Plugin::access(plugin, x))?;
    plugin.header_filter(x);
    Ok(x.response.headers.clone())
}

fn told(headers: &Headers) -> Vec<String> {
    headers
        .iter()
        .map(|(n, v)| {
            format!(
                "{}: {}",
                String::from_utf8_lossy(n),
                String::from_utf8_lossy(v)
            )
        })
        .collect()
}

#[test]
fn passes_up_to_the_limit_and_tells_what_is_left() {
    let plugin: RateLimiting = plugin(json!({"minute": 2, "hour": 100}));
    let headers = ask(&plugin, &mut at(18, &[])).unwrap();
    assert_eq!(
        told(&headers),
        [
            "X-RateLimit-Limit-Minute: 2",
            "X-RateLimit-Remaining-Minute: 1",
            "X-RateLimit-Limit-Hour: 100",
            "X-RateLimit-Remaining-Hour: 99",
            "RateLimit-Limit: 2",
            "RateLimit-Remaining: 1",
            "RateLimit-Reset: 42"
        ]
    );
    ask(&plugin, &mut at(18, &[])).unwrap();
    let reply = ask(&plugin, &mut at(20, &[])).unwrap_err();
    assert_eq!(reply.status, 429);
    assert_eq!(
        reply.body,
        troop_plugin::reply::ReplyBody::Message("API rate limit exceeded".to_owned())
    );
    assert_eq!(
        told(&reply.headers),
        [
            "X-RateLimit-Limit-Minute: 2",
            "X-RateLimit-Remaining-Minute: 0",
            "X-RateLimit-Limit-Hour: 100",
            "X-RateLimit-Remaining-Hour: 98",
            "RateLimit-Limit: 2",
            "RateLimit-Remaining: 0",
            "RateLimit-Reset: 40",
            "Retry-After: 40"
        ]
    );
    let headers = ask(&plugin, &mut at(60, &[])).unwrap();
    assert_eq!(values(&headers, "X-RateLimit-Remaining-Hour"), ["97"]);
}

#[test]
fn of_two_windows_with_as_much_left_the_longer_is_told() {
    let plugin: RateLimiting = plugin(json!({"second": 2, "minute": 2}));
    let headers = ask(&plugin, &mut at(0, &[])).unwrap();
    assert_eq!(values(&headers, "RateLimit-Reset"), ["60"]);
}

#[test]
fn answers_as_configured_and_hides_headers() {
    let config = json!({"minute": 1, "error_code": 403, "error_message": "enough",
        "hide_client_headers": true});
    let plugin: RateLimiting = plugin(config);
    assert!(ask(&plugin, &mut at(0, &[])).unwrap().is_empty());
    let reply = ask(&plugin, &mut at(0, &[])).unwrap_err();
    assert_eq!((reply.status, reply.headers.len()), (403, 0));
}

#[test]
fn counts_by_what_limit_by_says() {
    for (limit_by, changed, remaining) in [
        ("header", "header", "8"),
        ("header", "address", "7"),
        ("ip", "address", "8"),
        ("ip", "header", "7"),
        ("path", "path", "8"),
        ("path", "address", "7"),
        ("consumer", "consumer", "8"),
        ("credential", "consumer", "7"),
    ] {
        let config = json!({"minute": 9, "limit_by": limit_by, "header_name": "x-who",
            "path": "/here"});
        let plugin: RateLimiting = plugin(config);
        ask(&plugin, &mut at(0, &[("X-Who", "a")])).unwrap();
        let mut x = at(0, &[("X-Who", "a")]);
        match changed {
            "header" => x.request.headers.set("x-who", "b"),
            "address" => x.client.ip = [10, 0, 0, 1].into(),
            "path" => x.path = "/there".to_owned(),
            _ => x.authenticated.consumer = Some(Arc::new(consumer("bob"))),
        }
        assert_eq!(
            values(&ask(&plugin, &mut x).unwrap(), "RateLimit-Remaining"),
            [remaining],
            "limited by {limit_by}, another {changed}"
        );
    }
}

#[test]
fn a_network_of_ipv6_has_one_limit() {
    let plugin: RateLimiting = plugin(json!({"minute": 9}));
    for (address, remaining) in [
        ("2001:db8::1", "8"),
        ("2001:db8::2:0:0:1", "7"),
        ("2001:db8:0:1::1", "8"),
        ("192.0.2.1", "8"),
        ("::ffff:192.0.2.1", "7"),
        ("192.0.2.2", "8"),
    ] {
        let mut x = at(0, &[]);
        x.client.ip = address.parse().expect("an address");
        let headers = ask(&plugin, &mut x).unwrap();
        assert_eq!(
            values(&headers, "RateLimit-Remaining"),
            [remaining],
            "{address}"
        );
    }
}

#[test]
fn refuses_configurations_in_kongs_words() {
    assert_eq!(
        rejected_config::<RateLimiting>(json!({})),
        json!({"@entity": ["at least one of these fields must be non-empty: 'config.second', \
            'config.minute', 'config.hour', 'config.day', 'config.month', 'config.year'"]})
    );
    assert_eq!(
        rejected_config::<RateLimiting>(json!({"second": 10, "minute": 5})),
        json!({"config": "The limit for minute(5.0) cannot be lower than the limit for \
            second(10.0)"})
    );
    assert_eq!(
        rejected_config::<RateLimiting>(json!({"minute": 5, "limit_by": "header"})),
        json!({"@entity": ["failed conditional validation given value of field \
            'config.limit_by'"], "config": {"header_name": "required field missing"}})
    );
    assert_eq!(
        rejected_config::<RateLimiting>(json!({"minute": 5, "policy": "redis"})),
        json!({"@entity": ["failed conditional validation given value of field \
            'config.policy'"], "config": {"redis": {"host": "required field missing"}}})
    );
    assert_eq!(
        rejected_config::<RateLimiting>(json!({"minute": 5, "sync_rate": 1})),
        json!({"config": "sync_rate can only be used with the redis policy"})
    );
    assert_eq!(
        rejected_config::<RateLimiting>(json!({"minute": 0})),
        json!({"config": {"minute": "value must be greater than 0"}})
    );
}
