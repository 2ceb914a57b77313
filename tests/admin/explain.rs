//! `/explain` and `/routes/{route}/effective`: what would happen to a request.

use serde_json::{Value, json};
use support::{JSON, Node, Upstream, certificates};

/// The names of the entities in a list.
fn names(list: &Value) -> Vec<&str> {
    let list = list.as_array().expect("a list").iter();
    list.filter_map(|entity| entity["name"].as_str()).collect()
}

/// A shop with a route for its checkout, one for everything else, and plugins of all scopes.
fn shop(service: &str) -> Node {
    let node = Node::start(&[]);
    let admin = &node.admin;
    admin.add("/services", json!({"name": "payments", "url": service}));
    let checkout = json!({"name": "checkout", "hosts": ["shop.test"], "paths": ["/checkout"],
        "methods": ["POST"]});
    admin.add("/services/payments/routes", checkout);
    let fallback = json!({"name": "fallback", "paths": ["/"]});
    admin.add("/services/payments/routes", fallback);
    node.add_plugin("correlation-id", json!({}));
    let limit = json!({"name": "rate-limiting", "config": {"minute": 1000}});
    admin.add("/services/payments/plugins", limit);
    let own_limit = json!({"name": "rate-limiting", "config": {"minute": 1, "policy": "redis",
        "redis": {"host": "127.0.0.1", "password": "s3cret"}}});
    admin.add("/routes/checkout/plugins", own_limit);
    let key = json!({"name": "key-auth"});
    admin.add("/routes/checkout/plugins", key);
    let disabled = json!({"name": "cors", "enabled": false});
    admin.add("/routes/checkout/plugins", disabled);
    node
}

#[test]
fn public_routes_are_counted() {
    let node = shop("http://127.0.0.1:9");
    node.admin.add("/routes", json!({"paths": ["/open"]}));
    let disabled = json!({"name": "old", "host": "old.test", "enabled": false});
    node.admin.add("/services", disabled);
    let unserved = json!({"paths": ["/old"]});
    node.admin.add("/services/old/routes", unserved);
    let expected = json!({"routes": 3, "public": 2, "public_without_rate_limit": 1});
    assert_eq!(node.admin.get("/access").expect(200), expected);
}

#[test]
fn lua_code_may_decide_about_access() {
    let node = shop("http://127.0.0.1:9");
    let summary = || {
        let route = node.admin.get("/routes/fallback?details=1").expect(200);
        route["details"]["access"]["summary"].clone()
    };
    node.add_plugin("post-function", json!({"log": ["local a = 1"]}));
    assert_eq!(summary(), "public");
    node.add_plugin("pre-function", json!({"access": ["local a = 1"]}));
    let expected = "up to the Lua code of pre-function, otherwise public";
    assert_eq!(summary(), expected);
}

#[test]
fn a_function_responds_instead_of_the_service() {
    let node = Node::with_route_to(&Upstream::start("ok"), &[]);
    let function = json!({"function_name": "f", "aws_region": "eu-west-1"});
    node.add_plugin("aws-lambda", function);
    node.add_plugin("request-termination", json!({"status_code": 200}));
    let request = json!({"url": "http://localhost/"});
    let explained = node.admin.post("/explain", request).expect(200);
    let summary = explained["summary"].as_str().unwrap();
    assert!(
        summary.ends_with("The plugin aws-lambda responds itself."),
        "{summary}"
    );
}

#[test]
fn plugins_get_what_curl_would_send() {
    let node = shop("http://127.0.0.1:9");
    node.add_plugin("key-auth", json!({"key_in_body": true}));
    node.admin.add("/consumers", json!({"username": "anna"}));
    let key = json!({"key": "sek"});
    node.admin.add("/consumers/anna/key-auth", key);
    let explain = |options: &str| {
        let request = json!({"curl": format!("curl a.test {options}")});
        node.admin.post("/explain", request).expect(200)["summary"].to_string()
    };
    assert!(explain("-d other=sek").contains("401"));
    assert!(!explain("-d apikey=sek").contains("401"));
    node.add_plugin("bot-detection", json!({"deny": ["curl"]}));
    assert!(explain("-d apikey=sek").contains("403"));
}

#[test]
fn an_explanation_names_the_route_and_the_plugins_in_order() {
    let node = shop("http://127.0.0.1:9");
    let request = json!({"curl": "curl -X POST http://shop.test/checkout/confirm -H 'apikey: k'"});
    let explained = node.admin.post("/explain", request).expect(200);
    assert_eq!(explained["route"]["name"], "checkout");
    assert_eq!(explained["route"]["matches"], "POST shop.test /checkout");
    assert_eq!(explained["route_count"], 2);
    let other = &explained["other_routes"][0];
    assert_eq!(
        (&other["name"], &other["reason"]),
        (
            &json!("fallback"),
            &json!("matches too, but has fewer kinds of conditions")
        )
    );
    let plugins = &explained["plugins"];
    assert_eq!(
        names(plugins),
        ["correlation-id", "key-auth", "rate-limiting"]
    );
    let limit = &plugins[2];
    assert_eq!(limit["scope"]["route"]["name"], "checkout");
    assert_eq!(
        limit["overrides"][0]["scope"]["service"]["name"],
        "payments"
    );
    assert_eq!(limit["config"]["redis"]["password"], "******");
    assert!(!explained.to_string().contains("s3cret"), "{explained}");
    assert_eq!(names(&explained["disabled_plugins"]), ["cors"]);
    assert_eq!(
        explained["access"],
        json!({"public": false, "summary": "API key"})
    );
    assert_eq!(explained["rate_limit"], "1/min per consumer");
    assert_eq!(explained["service"]["addresses"], json!(["127.0.0.1:9"]));
}

#[test]
fn a_host_name_that_was_not_looked_up_yet_is_no_problem() {
    let node = shop("http://payments.test");
    let url = json!({"url": "http://any.test/x"});
    let service = &node.admin.post("/explain", url).expect(200)["service"];
    assert_eq!(service["addresses"], json!(["payments.test:80"]));
    assert_eq!(service["problem"], Value::Null);
}

#[test]
fn responses_of_the_gateway_itself_are_explained() {
    let node = Node::start(&[]);
    let url = json!({"url": "http://shop.test/a"});
    let explained = node.admin.post("/explain", url.clone()).expect(200);
    assert_eq!(explained["response"]["status"], 404);
    node.admin.add(
        "/routes",
        json!({"name": "r", "paths": ["/a"], "protocols": ["https"]}),
    );
    let explained = node.admin.post("/explain", url).expect(200);
    assert_eq!(explained["response"]["status"], 426);
    let path = json!({"url": "https://shop.test/a/..%2fb"});
    let explained = node.admin.post("/explain", path).expect(200);
    assert_eq!(explained["response"]["status"], 400);
}

#[test]
fn the_next_request_goes_to_the_explained_target() {
    let node = shop("http://pool.test");
    node.admin.add("/upstreams", json!({"name": "pool.test"}));
    let upstreams = [Upstream::start("a"), Upstream::start("b")];
    for upstream in &upstreams {
        let target = json!({"target": upstream.address.to_string()});
        node.admin.add("/upstreams/pool.test/targets", target);
    }
    let url = json!({"url": "http://any.test/x"});
    for _ in 0..5 {
        let explained = node.admin.post("/explain", url.clone()).expect(200);
        assert_eq!(
            node.admin.post("/explain", url.clone()).expect(200)["service"],
            explained["service"],
            "an explanation doesn't count as a request"
        );
        let served: Vec<_> = upstreams.iter().map(|each| each.requests().len()).collect();
        assert_eq!(node.proxy.get("/x").status, 200);
        let next = upstreams
            .iter()
            .zip(served)
            .find(|(upstream, before)| upstream.requests().len() > *before);
        let next = next.expect("one got the request").0.address.to_string();
        assert_eq!(explained["service"]["addresses"], json!([next]));
        assert_eq!(explained["service"]["upstream"]["available"], 2);
    }
}

#[test]
fn plugins_of_a_consumer_replace_others() {
    let node = shop("http://127.0.0.1:9");
    node.admin.add("/consumers", json!({"username": "anna"}));
    node.admin.add("/consumers/anna/key-auth", json!({}));
    let limit = json!({"name": "rate-limiting", "route": {"name": "checkout"},
        "config": {"hour": 7}});
    node.admin.add("/consumers/anna/plugins", limit);
    let request = json!({"url": "http://shop.test/checkout", "method": "POST"});
    let general = node.admin.post("/explain", request.clone()).expect(200);
    assert_eq!(general["rate_limit"], "1/min per consumer");
    let exception = &general["plugins"][2]["exceptions"][0];
    assert_eq!(exception["scope"]["consumer"]["name"], "anna");
    let mut of_anna = request;
    of_anna["consumer"] = "anna".into();
    let explained = node.admin.post("/explain", of_anna.clone()).expect(200);
    assert_eq!(explained["rate_limit"], "7/h per consumer");
    of_anna["consumer"] = "ana".into();
    let error = node.admin.post("/explain", of_anna).expect(400);
    let text = error["fields"]["consumer"].as_str().expect("a message");
    assert!(text.contains("did you mean 'anna'?"), "{text}");
}

#[test]
fn credentials_identify_the_consumer_as_in_a_request() {
    let node = shop("http://127.0.0.1:9");
    let admin = &node.admin;
    admin.add("/consumers", json!({"username": "anna"}));
    admin.add("/consumers/anna/key-auth", json!({"key": "anna-key"}));
    admin.add(
        "/routes/checkout/plugins",
        json!({"name": "acl", "config": {"allow": ["gold"]}}),
    );
    let rejected = |plugin: &str, status: u16, reason: &str| {
        json!({"plugin": plugin,
        "status": status, "reason": reason})
    };
    let missing = rejected("key-auth", 401, "No API key found in request");
    let wrong = rejected("key-auth", 401, "Unauthorized");
    let denied = rejected("acl", 403, "You cannot consume this service");
    for (headers, consumer, response) in [
        (json!({}), Value::Null, missing),
        (json!({"apikey": "other"}), Value::Null, wrong),
        (json!({"apikey": "anna-key"}), json!("anna"), denied),
    ] {
        let request = json!({"url": "http://shop.test/checkout", "method": "POST",
            "headers": headers});
        let explained = admin.post("/explain", request).expect(200);
        assert_eq!(explained["request"]["consumer"]["username"], consumer);
        assert_eq!(explained["response"], response);
        assert_eq!(explained["needs_credentials"], consumer.is_null());
        assert!(!explained.to_string().contains("anna-key"), "{explained}");
    }
    admin.add("/consumers/anna/acls", json!({"group": "gold"}));
    let request = json!({"url": "http://shop.test/checkout?apikey=anna-key", "method": "POST"});
    let explained = admin.post("/explain", request).expect(200);
    assert_eq!(explained["response"], Value::Null);
    let assumptions = explained["assumptions"].to_string();
    assert!(
        assumptions.contains("secrets: rate-limiting."),
        "{assumptions}"
    );
}

#[test]
fn wrong_credentials_are_not_counted_and_cannot_be_guessed() {
    let node = Node::start(&[("auth_failure_limit", "1")]);
    let route = json!({"name": "r", "paths": ["/"]});
    node.admin.add("/routes", route);
    node.add_plugin("key-auth", json!({}));
    node.add_plugin("request-termination", json!({"status_code": 200}));
    node.admin.add("/consumers", json!({"username": "anna"}));
    node.admin
        .add("/consumers/anna/key-auth", json!({"key": "right"}));
    let request = json!({"url": "http://a.test/", "headers": {"apikey": "wrong"}});
    for _ in 0..3 {
        let explained = node.admin.post("/explain", request.clone()).expect(200);
        assert_eq!(explained["response"]["status"], 401);
        assert_eq!(explained["authorized_response"]["status"], 200);
    }
    assert_eq!(node.proxy.get("/?apikey=right").status, 200);

    let created = node.run(&["admin", "create", "ola", "--role", "operator"]);
    let token = [("Kong-Admin-Token", created.stdout.trim()), JSON[0]];
    let explained = node
        .admin
        .send("POST", "/explain", &token, request.to_string());
    let explained = explained.expect(200);
    assert_eq!(explained["needs_credentials"], false);
    let summary = explained["summary"].to_string();
    assert!(
        summary.contains("can't check whether key-auth"),
        "{summary}"
    );
    assert!(
        explained["assumptions"].to_string().contains("key-auth"),
        "{explained}"
    );
}

#[test]
fn invalid_requests_get_errors_that_help() {
    let node = Node::start(&[]);
    for (request, part) in [
        (
            json!({}),
            "exactly one of these fields must be non-empty: 'url', 'curl'",
        ),
        (json!({"url": "ftp://a.test"}), "begins with http://"),
        (json!({"url": "http://a.test:x/"}), "invalid port"),
        (json!({"curl": "wget a.test"}), "begins with `curl`"),
        (json!({"url": "http :8000/pay"}), "a URL or a curl command"),
        (
            json!({"url": "a.test", "client_ip": "anna"}),
            "expected an IP address",
        ),
        (json!({"ulr": "a.test"}), "did you mean 'url'?"),
    ] {
        let error = node.admin.post("/explain", request).expect(400);
        assert!(error.to_string().contains(part), "{error}");
    }
}

#[test]
fn the_plugins_of_a_route_are_listed_with_their_meaning() {
    let node = shop("http://127.0.0.1:9");
    let effective = node.admin.get("/routes/checkout/effective").expect(200);
    assert_eq!(
        names(&effective["plugins"]),
        ["correlation-id", "key-auth", "rate-limiting"]
    );
    assert_eq!(effective["service"]["name"], "payments");
    assert_eq!(effective["access"]["summary"], "API key");
    let fallback = node.admin.get("/routes/fallback/effective").expect(200);
    assert_eq!(
        fallback["access"],
        json!({"public": true, "summary": "public"})
    );
    assert_eq!(fallback["rate_limit"], "1,000/min per IP");
    assert_eq!(node.admin.get("/routes/none/effective").status, 404);
}

#[test]
fn the_command_prints_an_explanation() {
    let node = shop("http://127.0.0.1:9");
    for words in [
        &["explain", "POST", "http://shop.test/checkout"][..],
        &["explain", "curl", "-XPOST", "http://shop.test/checkout"],
    ] {
        let prefix = [&words[..1], &["-p", node.prefix_text()], &words[1..]].concat();
        let done = support::troop(&prefix, &[]);
        assert!(done.success, "{}", done.stderr);
        for part in [
            "Matches the route checkout. The plugin key-auth responds with 401: No API key found \
             in request. With valid credentials: 3 plugins run.",
            "key-auth        route checkout",
            "overrides the one for service payments",
        ] {
            assert!(done.stdout.contains(part), "{part}: {}", done.stdout);
        }
    }
    let remote = [
        "explain",
        "GTE",
        "http://a.test",
        "--address",
        &node.admin.to_string(),
    ];
    let done = support::troop(&remote, &[]);
    assert!(
        done.stderr.contains("did you mean 'GET'?"),
        "{}",
        done.stderr
    );
}

#[test]
fn an_explanation_says_that_the_share_of_a_canary_has_decided() {
    for (percentage, selected, reason) in [
        (0, "stable", "this request is outside its canary's share"),
        (100, "new", "this request is within the canary's share"),
    ] {
        let node = Node::start(&[]);
        node.admin.add(
            "/services",
            json!({"name": "s", "url": "http://127.0.0.1:9"}),
        );
        for name in ["stable", "new"] {
            let route = json!({"name": name, "paths": ["/message"]});
            node.admin.add("/services/s/routes", route);
        }
        let canary = json!({"name": "canary", "config": {"percentage": percentage}});
        node.admin.add("/routes/new/plugins", canary);
        let request = json!({"url": "/message"});
        let explained = node.admin.post("/explain", request).expect(200);
        assert_eq!(explained["route"]["name"], selected);
        let reason = format!("matches too, but {reason}");
        assert_eq!(explained["other_routes"][0]["reason"], reason);
    }
}

#[test]
fn a_route_whose_canary_is_disabled_loses_against_its_equal() {
    let node = Node::start(&[]);
    for name in ["one", "two"] {
        let route = json!({"name": name, "paths": ["/message"]});
        node.admin.add("/routes", route);
    }
    let explain = || {
        let request = json!({"url": "/message"});
        node.admin.post("/explain", request).expect(200)
    };
    let winner = explain()["route"]["name"].clone();
    let canary = json!({"name": "canary", "instance_name": "release", "enabled": false,
        "route": {"name": winner}, "config": {"percentage": 100}});
    node.admin.add("/plugins", canary);
    let explained = explain();
    assert_ne!(explained["route"]["name"], winner);
    let reason = "matches too, but its canary is disabled";
    assert_eq!(explained["other_routes"][0]["reason"], reason);
    let enable = json!({"enabled": true});
    node.admin.patch("/plugins/release", enable).expect(200);
    assert_eq!(explain()["route"]["name"], winner);
}

#[test]
fn the_access_of_a_consumer_depends_on_its_credentials_and_groups() {
    let node = Node::start(&[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    node.admin.add("/consumers/anna/key-auth", json!({}));
    node.admin.add("/consumer_groups", json!({"name": "gold"}));
    let membership = json!({"group": "gold"});
    node.admin
        .add("/consumers/anna/consumer_groups", membership);
    let limit = json!({"name": "rate-limiting", "config": {"minute": 5}});
    node.admin.add("/consumer_groups/gold/plugins", limit);
    let key = json!({"name": "key-auth"});
    let acl = json!({"name": "acl", "config": {"allow": ["staff"]}});
    let office = json!({"name": "ip-restriction", "config": {"allow": ["10.0.0.0/8"]}});
    let routes = [
        ("public", vec![], "allowed"),
        ("key", vec![key.clone()], "allowed"),
        ("password", vec![json!({"name": "basic-auth"})], "denied"),
        ("staff", vec![key.clone(), acl], "denied"),
        ("office", vec![key, office], "conditional"),
    ];
    for (name, plugins, _) in &routes {
        let route = json!({"name": name, "paths": [format!("/{name}")]});
        node.admin.add("/routes", route);
        for plugin in plugins {
            let path = format!("/routes/{name}/plugins");
            node.admin.add(&path, plugin.clone());
        }
    }
    let access = node.admin.get("/consumers/anna/access").expect(200);
    let listed = access["data"].as_array().expect("a list").iter();
    assert!(listed.map(|each| each["route"]["id"].as_str()).is_sorted());
    for (name, _, result) in routes {
        let mut listed = access["data"].as_array().expect("a list").iter();
        let route = listed
            .find(|each| each["route"]["name"] == name)
            .expect(name);
        assert_eq!(route["result"], result, "{route}");
        let limit = (!["public", "password"].contains(&name)).then_some("5/min per consumer");
        assert_eq!(route["rate_limit"], json!(limit), "{route}");
    }
    let acl = json!({"group": "testers"});
    node.admin.add("/consumers/anna/acls", acl);
    node.admin.add("/consumers", json!({"username": "testers"}));
    let acl = json!({"group": "non-testers"});
    node.admin.add("/consumers/testers/acls", acl);
    let path = "/consumers?details=1&q=group:testers";
    let consumers = node.admin.get(path).expect(200);
    assert_eq!(consumers["total"], 1);
    let details = json!({"groups": ["gold", "testers"], "credentials": {"key-auth": 1}});
    assert_eq!(consumers["data"][0]["details"], details);
}

#[test]
fn plugins_of_a_consumer_only_run_where_it_is_identified() {
    let node = Node::start(&[]);
    let admin = &node.admin;
    for name in ["anna", "guest"] {
        admin.add("/consumers", json!({"username": name}));
    }
    admin.add("/consumers/anna/key-auth", json!({}));
    admin.add("/consumers/anna/acls", json!({"group": "staff"}));
    let blocked = json!({"name": "request-termination", "config": {"status_code": 403}});
    admin.add("/consumers/anna/plugins", blocked);
    let key = json!({"name": "key-auth"});
    let guest = json!({"name": "basic-auth", "config": {"anonymous": "guest"}});
    let acl = json!({"name": "acl", "config": {"allow": ["staff"]}});
    let lua = json!({"name": "pre-function", "config": {"access": ["local a = 1"]}});
    let debug = json!({"name": "request-termination", "config": {"trigger": "x-debug"}});
    for (name, plugins, result, seen, assumed) in [
        ("open", vec![], "allowed", None, "no consumer"),
        ("debug", vec![debug], "conditional", None, "no consumer"),
        ("key", vec![key], "denied", Some("anna"), "are valid"),
        ("lua", vec![lua], "denied", Some("anna"), "identifies"),
        (
            "acl",
            vec![guest, acl],
            "denied",
            Some("guest"),
            "anonymous",
        ),
    ] {
        let path = format!("/{name}");
        admin.add("/routes", json!({"name": name, "paths": [path]}));
        for plugin in plugins {
            admin.add(&format!("/routes/{name}/plugins"), plugin);
        }
        let access = admin.get("/consumers/anna/access").expect(200);
        let mut listed = access["data"].as_array().expect("a list").iter();
        let route = listed.find(|each| each["route"]["name"] == name);
        assert_eq!(route.expect(name)["result"], result, "{access}");
        let request = json!({"url": path, "consumer": "anna"});
        let explained = admin.post("/explain", request).expect(200);
        assert_eq!(explained["request"]["consumer"]["username"], json!(seen));
        let is_rejected = explained["response"]["status"] == 403;
        assert_eq!(is_rejected, result == "denied", "{explained}");
        let assumptions = explained["assumptions"].to_string();
        assert!(assumptions.contains(assumed), "{assumptions}");
    }
}

/// The headers that the service would get, as `name: value` in lower case.
fn forwarded(explained: &Value) -> Vec<String> {
    let list = explained["headers"]["list"].as_array().expect("headers");
    let forwarded = list.iter().filter(|header| header["change"] != "removed");
    let lines = forwarded.map(|header| {
        let [name, value] = ["name", "value"].map(|key| header[key].as_str().expect("text"));
        format!("{name}: {value}").to_lowercase()
    });
    lines.collect()
}

#[test]
fn explained_headers_are_those_that_the_service_gets() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin("correlation-id", json!({}));
    node.add_plugin("key-auth", json!({"hide_credentials": true}));
    node.add_plugin("rate-limiting", json!({"minute": 1}));
    let changes = json!({"add": {"headers": ["X-Shop:de"]}, "remove": {"headers": ["Cookie"]}});
    node.add_plugin("request-transformer", changes);
    node.admin.add("/consumers", json!({"username": "anna"}));
    let key = json!({"key": "s3cret-key"});
    node.admin.add("/consumers/anna/key-auth", key);
    let sent = [
        ("apikey", "s3cret-key"),
        ("Cookie", "id=s3cret"),
        ("X-Own", "1"),
        ("X-Real-IP", "10.0.0.1"),
    ];
    let headers: Value = sent.into_iter().collect();
    let request = json!({"url": format!("http://{}/a", node.proxy.address), "headers": headers});
    let explained = node.admin.post("/explain", request).expect(200);
    assert!(!explained.to_string().contains("s3cret"), "{explained}");
    assert_eq!(explained["headers"]["unknown"], json!(["rate-limiting"]));
    let transformer = json!({"sets": ["X-Shop"], "removes": ["Cookie"]});
    assert_eq!(explained["plugins"][3]["headers"], transformer);

    assert_eq!(node.proxy.send("GET", "/a", &sent, "").status, 200);
    let real = &upstream.requests()[0];
    let lines = forwarded(&explained);
    for line in &lines {
        let (name, value) = line.split_once(": ").expect("a header");
        let real = real.header(name).expect(name).to_lowercase();
        let is_known = !["(generated)", "redacted"].contains(&value);
        assert!(
            !is_known || name == "x-forwarded-host" || real == value,
            "{line} is {real}"
        );
    }
    for line in [
        "x-own: 1",
        "x-shop: de",
        "x-consumer-username: anna",
        "x-real-ip: 127.0.0.1",
        "kong-request-id: (generated)",
        "x-kong-request-id: (generated)",
    ] {
        assert!(lines.iter().any(|own| own == line), "{line} in {lines:?}");
    }
}

#[test]
fn transformers_with_templates_or_secrets_are_not_explained() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Node::start_in(folder.path().join("node"), &[], &[("HEADER", "X-B:secret")]);
    node.admin.add(
        "/services",
        json!({"name": "s", "url": "http://127.0.0.1:9"}),
    );
    node.admin
        .add("/services/s/routes", json!({"paths": ["/"]}));
    let template = json!({"add": {"headers": ["X-A:$(headers.host)"]}});
    node.add_plugin("request-transformer", template);
    let secret = json!({"add": {"headers": ["{vault://env/header}"]}});
    node.add_plugin("request-transformer-advanced", secret);
    let explained = node.admin.post("/explain", json!({"url": "/"})).expect(200);
    let both = json!(["request-transformer", "request-transformer-advanced"]);
    assert_eq!(explained["headers"]["unknown"], both, "{explained}");
}

#[test]
fn an_explanation_names_the_certificate() {
    let node = Node::start(&[]);
    let [_, cert, key] = certificates::create(node.prefix(), "*.shop.test")
        .map(|path| std::fs::read_to_string(path).expect("a file"));
    let certificate = json!({"cert": cert, "key": key, "snis": ["*.shop.test"]});
    let id = node.admin.add("/certificates", certificate)["id"].take();
    let [plain, known, other] = [
        "http://a.shop.test/",
        "https://A.shop.test/",
        "https://b.test/",
    ]
    .map(|url| node.admin.post("/explain", json!({"url": url})).expect(200)["tls"].take());
    assert_eq!(plain, Value::Null);
    assert_eq!(known["certificate"]["id"], id);
    assert_eq!(known["certificate"]["sni"], "*.shop.test");
    assert!(known["certificate"]["details"]["not_after"].is_i64());
    let default = json!({"server_name": "b.test", "is_default": true, "certificate": null,
        "asks_for_certificate": false});
    assert_eq!(other, default);

    let created = node.run(&["admin", "create", "ola", "--role", "operator"]);
    let token = [("Kong-Admin-Token", created.stdout.trim()), JSON[0]];
    let request = json!({"url": "https://a.shop.test/"}).to_string();
    let hidden = node
        .admin
        .send("POST", "/explain", &token, request)
        .expect(200);
    assert_eq!(hidden["tls"]["is_default"], false);
    assert_eq!(hidden["tls"]["certificate"], Value::Null);
}

#[test]
fn path_parameters_are_explained_as_the_proxy_treats_them() {
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    node.admin
        .add("/services/s/routes", json!({"paths": ["/a/b"]}));
    for (path, rejection) in [("/a;x/b", Some(400)), ("/c;x/d", None)] {
        assert_eq!(node.proxy.get(path).status, rejection.unwrap_or(200));
        let request = json!({"url": path});
        let explained = node.admin.post("/explain", request).expect(200);
        assert_eq!(explained["response"]["status"], json!(rejection), "{path}");
    }
}

#[test]
fn plugins_of_all_scopes_have_summaries() {
    let node = shop("http://127.0.0.1:9");
    node.admin.add("/consumer_groups", json!({"name": "gold"}));
    let limit = json!({"name": "rate-limiting", "config": {"minute": 1000}});
    node.admin.add("/consumer_groups/gold/plugins", limit);
    for path in ["/services/payments", "/consumer_groups/gold"] {
        let list = node
            .admin
            .get(&format!("{path}/plugins?details=1"))
            .expect(200);
        let details =
            json!({"summary": "1,000/min per consumer", "per_node": true, "problem": null});
        assert_eq!(list["data"][0]["details"], details, "{path}");
    }
}

/// The explanation of Anna's request to a route with these plugins, and her access to it.
fn for_anna(plugins: &[(&str, Value)]) -> (Value, Value) {
    let node = Node::with_route_to(&Upstream::start("ok"), &[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    for (name, config) in plugins {
        node.add_plugin(name, config.clone());
    }
    let request = json!({"url": "/", "consumer": "anna"});
    let explained = node.admin.post("/explain", request).expect(200);
    let access = node.admin.get("/consumers/anna/access").expect(200);
    (explained, access["data"][0]["result"].clone())
}

#[test]
fn claims_decide_about_the_consumer_and_its_groups() {
    for (claim, always, seen, result, status) in [
        (None, false, None, "conditional", None),
        (Some(["sub"]), true, Some("anna"), "conditional", None),
        (Some(["sub"]), false, Some("anna"), "denied", Some(403)),
    ] {
        let login = json!({"issuer": "https://i.test", "auth_methods": ["bearer"],
            "consumer_claim": claim, "authenticated_groups_claim": ["groups"]});
        let acl = json!({"allow": ["staff"], "always_use_authenticated_groups": always});
        let (explained, access) = for_anna(&[("openid-connect", login), ("acl", acl)]);
        assert_eq!(explained["request"]["consumer"]["username"], json!(seen));
        assert_eq!(explained["response"]["status"], json!(status));
        assert_eq!(access, result);
    }
}

#[test]
fn a_provider_can_put_a_consumer_into_a_denied_group() {
    let login = json!({"issuer": "https://i.test", "auth_methods": ["bearer"],
        "audience_required": ["api"], "consumer_claim": ["sub"],
        "authenticated_groups_claim": ["groups"]});
    let acl = json!({"deny": ["banned"]});

    let (explained, access) = for_anna(&[("openid-connect", login), ("acl", acl)]);
    assert_eq!(access, "conditional");
    let assumptions = explained["assumptions"].to_string();
    assert!(assumptions.contains("acl"), "{assumptions}");
}

#[test]
fn acl_is_not_tried_with_groups_from_lua() {
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    let code = "kong.ctx.shared.authenticated_groups = { 'staff' }";
    node.add_plugin("pre-function", json!({"access": [code]}));
    node.add_plugin("acl", json!({"allow": ["staff"]}));
    assert_eq!(node.proxy.get("/").status, 200);
    for request in [json!({"url": "/"}), json!({"url": "/", "consumer": "anna"})] {
        let explained = node.admin.post("/explain", request).expect(200);
        assert_eq!(explained["response"], Value::Null, "{explained}");
        let assumptions = explained["assumptions"].to_string();
        assert!(assumptions.contains("pre-function, acl"), "{assumptions}");
    }
    let access = node.admin.get("/consumers/anna/access").expect(200);
    assert_eq!(access["data"][0]["result"], "conditional");
}

#[test]
fn acl_is_not_tried_after_lua_that_may_set_the_consumer() {
    let code = "kong.client.authenticate(kong.client.load_consumer('anna', true), { id = 'u' })";
    for (plugin, phase, status) in [
        ("pre-function", "access", None),
        ("pre-function", "rewrite", None),
        ("pre-function", "log", Some(401)),
        ("post-function", "access", Some(401)),
    ] {
        let node = Node::with_route_to(&Upstream::start("ok"), &[]);
        node.add_plugin(plugin, json!({phase: [code]}));
        node.add_plugin("acl", json!({"allow": ["staff"]}));
        let explained = node.admin.post("/explain", json!({"url": "/"})).expect(200);
        assert_eq!(explained["response"]["status"], json!(status), "{phase}");
    }
}

#[test]
fn oauth2_rejects_a_consumer_without_a_credential() {
    let (explained, access) = for_anna(&[("oauth2", json!({"enable_client_credentials": true}))]);
    assert_eq!(explained["response"]["status"], 401);
    assert_eq!(access, "denied");
}

#[test]
fn an_untried_alternative_only_matters_without_a_valid_key() {
    let node = Node::with_route_to(&Upstream::start("ok"), &[]);
    let admin = &node.admin;
    for name in ["anna", "guest"] {
        admin.add("/consumers", json!({"username": name}));
    }
    admin.add("/consumers/anna/key-auth", json!({"key": "k"}));
    let blocked = json!({"name": "request-termination", "config": {"status_code": 401}});
    admin.add("/consumers/guest/plugins", blocked);
    node.add_plugin("key-auth", json!({"anonymous": "guest"}));
    let login = json!({"issuer": "https://i.test", "auth_methods": ["bearer"],
        "anonymous": "guest"});
    node.add_plugin("openid-connect", login);
    node.add_plugin("acl", json!({"allow": ["staff"]}));
    for (name, value, part) in [
        ("apikey", "k", "acl responds with 403:"),
        ("Authorization", "Bearer t", "401, unless openid-connect"),
    ] {
        let request = json!({"url": "/", "headers": {name: value}});
        let summary = admin.post("/explain", request).expect(200)["summary"].to_string();
        assert!(summary.contains(part), "{summary}");
    }
}

#[test]
fn acl_rejects_a_login_without_a_consumer_or_groups() {
    let login = json!({"issuer": "https://i.test", "auth_methods": ["bearer"]});
    let (explained, _) = for_anna(&[("openid-connect", login), ("acl", json!({"deny": ["a"]}))]);
    let summary = explained["summary"].to_string();
    assert!(summary.contains("acl responds with 403"), "{summary}");
}

#[test]
fn the_closest_route_is_found_despite_a_typo() {
    let node = Node::start(&[]);
    for name in ["orders", "robots"] {
        let route = json!({"name": name, "paths": [format!("/{name}")]});
        node.admin.add("/routes", route);
    }
    let request = json!({"url": "/roders/1"});
    let explained = node.admin.post("/explain", request).expect(200);
    assert_eq!(names(&explained["other_routes"]), ["orders", "robots"]);
}

#[test]
fn an_unnamed_route_is_called_by_its_address() {
    let node = Node::start(&[]);
    node.admin.add("/routes", json!({"paths": ["/demo"]}));
    let request = json!({"url": "http://shop.test/demo"});
    let explained = node.admin.post("/explain", request).expect(200);
    assert_eq!(explained["route"]["label"], "/demo");
    let summary = explained["summary"].as_str().expect("a text");
    assert!(summary.contains("the route /demo."), "{summary}");
}
