use schema::{Value, json};
use troop_plugin::forwarded::forwarded_headers;
use troop_plugin::testing::{exchange, plugin, run, validated, values};

use super::*;

fn with(filter: Value) -> RouteFilters {
    plugin(json!({"filters": [filter]}))
}

#[test]
fn a_prefix_is_replaced_by_whole_segments() {
    for (prefix, replacement, target, expected) in [
        ("/foo", "/xyz", "/foo/bar", "/xyz/bar"),
        ("/foo/", "/xyz/", "/foo/bar", "/xyz/bar"),
        ("/foo", "/xyz", "/foo", "/xyz"),
        ("/foo", "/xyz", "/foo/", "/xyz/"),
        ("/foo", "/", "/foo/bar", "/bar"),
        ("/foo", "/", "/foo", "/"),
        ("/foo", "/", "/foo/", "/"),
        ("/", "/xyz", "/bar?a=1", "/xyz/bar?a=1"),
        ("/foo", "/xyz", "/foobar", "/foobar"),
        ("/foo", "/a b", "/foo/c", "/a%20b/c"),
    ] {
        let path = json!({"prefix": prefix, "replacement": replacement});
        let mut x = exchange("GET", target, &[]);
        run(with(json!({"rewrite": {"path": path}})).access(&mut x)).expect("no response");
        assert_eq!(&*x.upstream.target, expected, "{prefix} {replacement}");
    }
}

#[test]
fn a_redirect_keeps_what_it_does_not_set() {
    for (redirect, expected) in [
        (json!({}), "http://a.test:8000/p?q=1"),
        (json!({"scheme": "https"}), "https://a.test/p?q=1"),
        (json!({"scheme": "http"}), "http://a.test/p?q=1"),
        (json!({"port": 80}), "http://a.test/p?q=1"),
        (json!({"port": 443}), "http://a.test:443/p?q=1"),
        (json!({"hostname": "b.test"}), "http://b.test:8000/p?q=1"),
        (
            json!({"path": {"replacement": "/new"}, "status_code": 302}),
            "http://a.test:8000/new?q=1",
        ),
    ] {
        let mut x = exchange("GET", "/p?q=1", &[("Host", "a.test:1234")]);
        let reply = run(with(json!({"redirect": redirect})).access(&mut x)).unwrap_err();
        assert_eq!(reply.status, 302);
        assert_eq!(values(&reply.headers, "location"), [expected]);
    }
}

#[test]
fn values_of_headers_stay_text() {
    let changes = json!({
        "set": [{"name": "X-Set", "value": "$(headers.secret)"}],
        "add": [{"name": "X-Add", "value": "{vault://env/key}"}],
        "remove": ["x-gone"],
    });
    let sent = [("x-set", "1"), ("x-add", "1"), ("X-Gone", "1")];
    let mut x = exchange("GET", "/", &sent);
    x.response.headers.copy_from(&x.request.headers);

    run(with(json!({"request_headers": changes})).access(&mut x)).expect("no response");
    with(json!({"response_headers": changes})).header_filter(&mut x);

    for headers in [&x.request.headers, &x.response.headers] {
        assert_eq!(values(headers, "x-set"), ["$(headers.secret)"]);
        assert_eq!(values(headers, "x-add"), ["1", "{vault://env/key}"]);
        assert!(!headers.contains("x-gone"));
    }
}

#[test]
fn headers_that_the_gateway_writes_can_be_changed() {
    let changes = json!({
        "set": [{"name": "Host", "value": "b"}, {"name": "X-Forwarded-Proto", "value": "https"}],
        "remove": ["X-Real-IP"],
    });
    let mut x = exchange("GET", "/", &[("Host", "a")]);
    run(with(json!({"request_headers": changes})).access(&mut x)).expect("no response");

    let forwarded = forwarded_headers(&x);
    assert_eq!(x.upstream.host_header.as_deref(), Some("b"));
    assert_eq!(values(&forwarded, "x-forwarded-proto"), ["https"]);
    assert!(!forwarded.contains("x-real-ip"));
}

#[test]
fn filters_that_could_not_work_are_rejected() {
    for filter in [
        json!({}),
        json!({"rewrite": {"hostname": "a"}, "redirect": {"port": 1}}),
        json!({"rewrite": {"path": {"replacement": "relative"}}}),
        json!({"redirect": {"hostname": "a.test/path"}}),
        json!({"request_headers": {"remove": ["Content-Length"]}}),
        json!({"response_headers": {"set": [{"name": "A", "value": "b\r\nC: d"}]}}),
    ] {
        let config = json!({"filters": [filter]});
        assert!(validated::<RouteFilters>(config).is_err(), "{filter}");
    }
}

#[test]
fn captures_stay_below_the_path_of_their_template() {
    let plugin = with(json!({"rewrite": {"path_template": "/public/$1$2"}}));
    let rewritten = |capture: &str| {
        let mut x = exchange("GET", "/files?a=1", &[]);
        x.captures.numbered = vec![Some(capture.to_owned())];
        let outcome = run(plugin.access(&mut x)).map_err(|reply| reply.status);
        outcome.map(|()| String::from(&*x.upstream.target))
    };
    assert_eq!(rewritten("b c%2Fd").as_deref(), Ok("/public/b%20c%2Fd?a=1"));
    assert_eq!(rewritten("../private"), Err(400));
}

#[test]
fn headers_can_depend_on_the_request_and_the_status() {
    let header = json!({"name": "X-Seen", "value": "${scheme}_$host $http_x_sent"});
    let changes = json!({"set_from_request": [header]});
    let plugin = with(json!({"response_headers": changes, "response_statuses": [200]}));

    for (status, expected) in [(200, vec!["http_a.test $host"]), (404, vec![])] {
        let mut x = exchange("GET", "/", &[("Host", "A.test:80"), ("X-Sent", "$host")]);
        x.response.status = status;
        plugin.header_filter(&mut x);
        assert_eq!(values(&x.response.headers, "x-seen"), expected);
    }
}
