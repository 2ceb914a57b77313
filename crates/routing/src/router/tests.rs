//! Which route takes which request.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use serde_json::{Value, json};
use troop_http::Headers;
use troop_model::Route;

use super::{RouteMatch, Router, RouterBuilder, RouterFlavor, RouterInput};

/// A route of these fields, named in its tags.
pub fn route(name: &str, fields: Value) -> Arc<Route> {
    let mut row = json!({
        "id": uuid::Uuid::new_v4(), "created_at": 1, "updated_at": 1, "name": name,
        "protocols": ["http", "https"],
        "https_redirect_status_code": 426, "strip_path": true, "preserve_host": false,
        "request_buffering": true,
        "response_buffering": true, "priority": 0, "regex_priority": 0,
    });
    row.as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    Arc::new(serde_json::from_value(row).expect("a route"))
}

#[test]
fn expression_routes_keep_their_conditions_in_every_flavor() {
    for flavor in [
        RouterFlavor::Traditional,
        RouterFlavor::TraditionalCompatible,
    ] {
        let expression = json!({"expression": r#"http.path == "/health""#});
        let test_router = test_router(flavor, &[("health", expression)]);
        for (path, found) in [("/health", true), ("/other", false)] {
            let request = TestRequest { path, ..GET };
            assert_eq!(test_router.find(&request).is_some(), found, "{path}");
        }
    }
}

struct TestRequest<'a> {
    method: &'a str,
    host: &'a str,
    path: &'a str,
    headers: &'a [(&'a str, &'a str)],
    sni: Option<&'a str>,
}

const GET: TestRequest<'_> = TestRequest {
    method: "GET",
    host: "x",
    path: "/",
    headers: &[],
    sni: None,
};

struct TestRouter {
    names: Vec<String>,
    router: Router,
}

fn test_router(flavor: RouterFlavor, routes: &[(&str, Value)]) -> TestRouter {
    let mut builder = RouterBuilder::new(flavor);
    for (route_index, (name, fields)) in routes.iter().enumerate() {
        builder.set(route_index, Some(&route(name, fields.clone())));
    }
    TestRouter {
        names: routes.iter().map(|(n, _)| (*n).to_owned()).collect(),
        router: builder.router(),
    }
}

impl TestRouter {
    fn find(&self, ask: &TestRequest<'_>) -> Option<RouteMatch> {
        let mut headers = Headers::new();
        headers.append("Host", ask.host);
        for (name, value) in ask.headers {
            headers.append(name, value);
        }
        let localhost = IpAddr::V4(Ipv4Addr::LOCALHOST);
        self.router.find(&RouterInput {
            method: ask.method,
            path: ask.path.split('?').next().unwrap(),
            query: ask.path.split_once('?').map(|(_, q)| q),
            headers: &headers,
            scheme: if ask.sni.is_some() { "https" } else { "http" },
            sni: ask.sni,
            tls: ask.sni.is_some(),
            source: SocketAddr::new(localhost, 5000),
            destination: (localhost, 8000),
        })
    }

    fn winner(&self, ask: &TestRequest<'_>) -> Option<&str> {
        self.find(ask).map(|m| self.names[m.route_index].as_str())
    }
}

#[test]
fn paths() {
    let test_router = test_router(
        RouterFlavor::default(),
        &[
            ("short", json!({"paths": ["/a"]})),
            ("long", json!({"paths": ["/a/b"]})),
            ("regex", json!({"paths": ["~/a/\\d+$"]})),
            ("root", json!({"paths": ["/"]})),
        ],
    );
    for (path, winner) in [
        ("/a", "short"),
        ("/a/b", "long"),
        ("/a/b/c", "long"),
        ("/a/12", "regex"),
        ("/a/12/x", "short"),
        ("/ab", "short"),
        ("/", "root"),
        ("/zzz", "root"),
        ("/A", "root"),
    ] {
        assert_eq!(
            test_router.winner(&TestRequest { path, ..GET }),
            Some(winner),
            "{path}"
        );
    }
}

#[test]
fn hosts_methods_and_headers() {
    let test_router = test_router(
        RouterFlavor::default(),
        &[
            ("exact", json!({"hosts": ["a.test"], "paths": ["/"]})),
            ("wild", json!({"hosts": ["*.test"], "paths": ["/"]})),
            ("tail", json!({"hosts": ["a.*"], "paths": ["/"]})),
            ("method", json!({"paths": ["/"], "methods": ["DELETE"]})),
            (
                "header",
                json!({"paths": ["/"], "headers": {"x-version": ["2", "~*^v[0-9]$"]}}),
            ),
            ("port", json!({"hosts": ["p.example:81"], "paths": ["/"]})),
            ("plain", json!({"paths": ["/"]})),
        ],
    );
    for (method, host, headers, winner) in [
        ("GET", "a.test", None, "exact"),
        ("GET", "A.TEST", None, "exact"),
        ("GET", "a.test:8000", None, "exact"),
        ("GET", "b.test", None, "wild"),
        ("GET", "c.b.test", None, "wild"),
        ("GET", "a.example", None, "tail"),
        ("GET", "test", None, "plain"),
        ("DELETE", "x", None, "method"),
        ("GET", "x", Some("2"), "header"),
        ("GET", "x", Some("V7"), "header"),
        ("GET", "x", Some("22"), "plain"),
        ("DELETE", "x", Some("2"), "header"),
        ("DELETE", "a.test", None, "exact"),
        ("GET", "p.example:81", None, "port"),
        ("GET", "p.example", None, "plain"),
    ] {
        let headers: &[(&str, &str)] =
            &headers.map_or(vec![], |version| vec![("X_Version", version)]);
        assert_eq!(
            test_router.winner(&TestRequest {
                method,
                host,
                headers,
                ..GET
            }),
            Some(winner),
            "{method} {host} {headers:?}"
        );
    }
}

#[test]
fn more_kinds_go_before_longer_paths_and_regex_before_plain() {
    let test_router = test_router(
        RouterFlavor::default(),
        &[
            ("long", json!({"paths": ["/aaaa/bbbb"]})),
            ("two kinds", json!({"paths": ["/aaaa"], "methods": ["GET"]})),
            (
                "regex low",
                json!({"paths": ["~/r.*"], "regex_priority": 1}),
            ),
            ("regex high", json!({"paths": ["~/r"], "regex_priority": 2})),
            ("plain longer", json!({"paths": ["/rrrrrrr"]})),
        ],
    );
    assert_eq!(
        test_router.winner(&TestRequest {
            path: "/aaaa/bbbb",
            ..GET
        }),
        Some("two kinds")
    );
    assert_eq!(
        test_router.winner(&TestRequest {
            path: "/aaaa/bbbb",
            method: "PUT",
            ..GET
        }),
        Some("long")
    );
    assert_eq!(
        test_router.winner(&TestRequest {
            path: "/rrrrrrr",
            ..GET
        }),
        Some("regex high")
    );
}

#[test]
fn server_names_count_over_tls_only() {
    let test_router = test_router(
        RouterFlavor::default(),
        &[
            (
                "sni",
                json!({"snis": ["s.test", "*.w.test"], "paths": ["/"]}),
            ),
            ("rest", json!({"paths": ["/"]})),
        ],
    );
    assert_eq!(
        test_router.winner(&GET),
        Some("sni"),
        "over http a server name is not looked at"
    );
    assert_eq!(
        test_router.winner(&TestRequest {
            sni: Some("S.test"),
            ..GET
        }),
        Some("sni")
    );
    assert_eq!(
        test_router.winner(&TestRequest {
            sni: Some("a.w.test"),
            ..GET
        }),
        Some("sni")
    );
    assert_eq!(
        test_router.winner(&TestRequest {
            sni: Some("o.test"),
            ..GET
        }),
        Some("rest")
    );
}

#[test]
fn captures_and_what_strip_path_strips() {
    let test_router = test_router(
        RouterFlavor::default(),
        &[
            ("u", json!({"paths": ["~/u/(?<user>\\w+)/(\\d+)"]})),
            ("p", json!({"paths": ["/p"]})),
            ("m", json!({"methods": ["PUT"]})),
        ],
    );
    let found = test_router
        .find(&TestRequest {
            path: "/u/bob/42/x",
            ..GET
        })
        .unwrap();
    assert_eq!(found.prefix, Some("/u/bob/42".len()));
    assert_eq!(found.captures.named("user"), Some("bob"));
    assert_eq!(
        (found.captures.number(1), found.captures.number(2)),
        (Some("bob"), Some("42"))
    );
    assert_eq!(
        test_router
            .find(&TestRequest {
                path: "/p/x",
                ..GET
            })
            .unwrap()
            .prefix,
        Some("/p".len())
    );
    assert_eq!(
        test_router
            .find(&TestRequest {
                method: "PUT",
                path: "/z",
                ..GET
            })
            .unwrap()
            .prefix,
        None
    );
}

#[test]
fn the_traditional_flavour_orders_by_kind() {
    let routes = [
        ("path", json!({"paths": ["/aaaa"]})),
        ("host", json!({"hosts": ["h.test"]})),
    ];
    let ask = TestRequest {
        host: "h.test",
        path: "/aaaa",
        ..GET
    };
    assert_eq!(
        test_router(RouterFlavor::Traditional, &routes).winner(&ask),
        Some("host")
    );
    assert_eq!(
        test_router(RouterFlavor::TraditionalCompatible, &routes).winner(&ask),
        Some("host"),
        "a plain host goes before none"
    );
}

#[test]
fn expressions() {
    let test_router = test_router(
        RouterFlavor::Expressions,
        &[
            (
                "low",
                json!({"expression": "http.path ^= \"/\"", "priority": 1}),
            ),
            (
                "high",
                json!({"expression": "http.path ^= \"/a/b\"", "priority": 10}),
            ),
            (
                "mid",
                json!({"expression": "http.path ^= \"/a\" && http.headers.x_v == \"1\"",
                    "priority": 20}),
            ),
            (
                "top",
                json!({"expression": "http.method == \"DELETE\" || http.queries.q == \"1 2\"",
                    "priority": 100}),
            ),
            ("classic", json!({"paths": ["/a/b/c/d"]})),
        ],
    );
    assert_eq!(test_router.winner(&GET), Some("low"));
    assert_eq!(
        test_router.winner(&TestRequest {
            path: "/a/b/c/d",
            ..GET
        }),
        Some("high")
    );
    assert_eq!(
        test_router.winner(&TestRequest {
            path: "/a/b",
            headers: &[("X-V", "1")],
            ..GET
        }),
        Some("mid")
    );
    assert_eq!(
        test_router.winner(&TestRequest {
            method: "DELETE",
            ..GET
        }),
        Some("top")
    );
    assert_eq!(
        test_router.winner(&TestRequest {
            path: "/a?q=1+2",
            ..GET
        }),
        Some("top")
    );
    assert!(super::expressions::compile("http.path ^= \"/a\"").is_ok());
    assert!(super::expressions::compile("http.path.segments.x == \"a\"").is_err());
    assert!(super::expressions::compile("nonsense").is_err());
}

#[test]
fn each_of_many_routes_with_similar_paths_is_found() {
    let routes: Vec<(String, Value)> = (0..1_200)
        .map(|i| {
            (
                format!("r{i}"),
                json!({"hosts": [format!("h{}.test", i % 100)], "paths": [format!("/p{i}")]}),
            )
        })
        .collect();
    let routes: Vec<(&str, Value)> = routes
        .iter()
        .map(|(n, v)| (n.as_str(), v.clone()))
        .collect();
    let test_router = test_router(RouterFlavor::default(), &routes);
    for i in 0..routes.len() {
        let (host, path) = (format!("h{}.test", i % 100), format!("/p{i}/x"));
        assert_eq!(
            test_router.winner(&TestRequest {
                host: &host,
                path: &path,
                ..GET
            }),
            Some(format!("r{i}").as_str())
        );
    }
}

#[test]
fn a_host_is_the_same_however_it_is_spelled() {
    let spellings = [
        "admin.test",
        "ADMIN.test",
        "admin.test.",
        "admin.test:",
        "Admin.Test.:8000",
        "admin.test.:",
        "%61dmin.test",
    ];
    for configured in [
        "admin.test",
        "Admin.test.",
        "admin.test:8000",
        "*.test",
        "admin.*",
    ] {
        let test_router = test_router(
            RouterFlavor::default(),
            &[
                ("admin", json!({"hosts": [configured], "paths": ["/"]})),
                ("rest", json!({"paths": ["/"]})),
            ],
        );
        for host in spellings {
            assert_eq!(
                test_router.winner(&TestRequest { host, ..GET }),
                Some("admin"),
                "{configured} {host}"
            );
        }
        assert_eq!(
            test_router.winner(&TestRequest {
                host: "admin.test.example",
                ..GET
            }),
            Some(if configured == "admin.*" {
                "admin"
            } else {
                "rest"
            })
        );
    }
    for expression in [
        r#"http.host == "admin.test""#,
        r#"http.path ^= "/" && http.host == "Admin.test""#,
        r##"(http.host == r#"ADMIN.test"#) && http.path ^= "/""##,
        r#"http.host ~ "^Admin\\.\\w+$""#,
        r#"lower(http.host) =^ ".TEST""#,
    ] {
        let test_router = test_router(
            RouterFlavor::Expressions,
            &[
                ("admin", json!({"expression": expression})),
                ("rest", json!({"paths": ["/"]})),
            ],
        );
        for host in spellings {
            assert_eq!(
                test_router.winner(&TestRequest { host, ..GET }),
                Some("admin"),
                "{expression} {host}"
            );
        }
        assert_eq!(
            test_router.winner(&TestRequest {
                host: "other.example",
                ..GET
            }),
            Some("rest"),
            "{expression}"
        );
    }
}

#[test]
fn only_hosts_are_put_in_lower_case() {
    let test_router = test_router(
        RouterFlavor::Expressions,
        &[(
            "a",
            json!({"expression":
                r#"http.host == "A" && http.path == "/A\"B" && http.method == "GET""#}),
        )],
    );
    assert_eq!(
        test_router.winner(&TestRequest {
            host: "a",
            path: "/A\"B",
            ..GET
        }),
        Some("a")
    );
    assert_eq!(
        test_router.winner(&TestRequest {
            host: "a",
            path: "/a\"b",
            ..GET
        }),
        None
    );
}
