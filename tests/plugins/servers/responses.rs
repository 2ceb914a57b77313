//! Servers that send interim responses, late bodies and bodies without a length.

use std::io::{ErrorKind, Write};
use std::time::Duration;

use serde_json::json;
use support::{Node, Response, Upstream};

use super::callers::{CallingNode, Place, callers, good_body};

const HINTS: &str = "HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\n\r\n";
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n";
/// A server's pause between the parts of a response, so that they arrive separately.
const PAUSE: Duration = Duration::from_millis(20);

/// Expects that all callers can use responses that arrive in these parts for a body.
fn expect_success_with(parts: fn(&str) -> Vec<String>, closes: bool) {
    let server = Upstream::serve(move |request, connection| {
        for part in parts(&good_body(request, "http")) {
            std::thread::sleep(PAUSE);
            connection.write_all(part.as_bytes())?;
        }
        if closes {
            return Err(ErrorKind::Other.into());
        }
        Ok(())
    });

    let place = Place {
        scheme: "http",
        address: server.address,
    };
    let calling = CallingNode::start(place, &[]);
    for caller in callers(place) {
        caller.expect_success(&calling.node);
    }
}

fn head_for(body: &str) -> String {
    format!("{OK}Content-Length: {}\r\n\r\n", body.len())
}

#[test]
fn all_callers_skip_interim_responses() {
    let parts = |body: &str| {
        vec![
            "HTTP/1.1 100 Continue\r\n\r\n".to_owned(),
            format!("HTTP/1.1 102 Processing\r\n\r\n{HINTS}"),
            format!("{HINTS}{}{body}", head_for(body)),
        ]
    };
    expect_success_with(parts, false);
}

#[test]
fn all_callers_wait_for_late_bodies() {
    expect_success_with(|body| vec![head_for(body), body.to_owned()], false);
}

#[test]
fn all_callers_accept_bodies_without_a_length() {
    expect_success_with(|body| vec![format!("{OK}\r\n"), body.to_owned()], true);
}

#[test]
fn no_client_gets_the_decision_about_another() {
    let server = Upstream::serve(|request, connection| {
        connection.write_all(HINTS.as_bytes())?;
        std::thread::sleep(PAUSE);

        let mut decision = Response::ok("");
        match request.header("Cookie") {
            Some(user) => decision = decision.with("X-User", user).with("Set-Cookie", user),
            None => decision.status = 401,
        }
        connection.write_all(&decision.to_bytes("GET"))
    });
    let service = Upstream::start("hello");
    let node = Node::with_route_to(&service, &[("nginx_worker_processes", "1")]);
    let config = json!({"url": server.url(), "upstream_headers": ["X-User"]});
    node.add_plugin("forward-auth", config);

    let anna = node.proxy.send("GET", "/", &[("Cookie", "anna")], "");
    let stranger = node.proxy.get("/");

    assert_eq!(
        (anna.status, anna.header("Set-Cookie")),
        (200, Some("anna"))
    );
    assert_eq!(
        (stranger.status, stranger.header("Set-Cookie")),
        (401, None)
    );
    assert_eq!(service.count(), 1);
}

#[test]
fn no_caller_takes_the_late_body_of_an_empty_response_for_the_next_response() {
    const FORGED: &str = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
    let server = Upstream::serve(|request, connection| {
        if request.header("Cookie").is_none() {
            return connection.write_all(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n");
        }

        // The body only follows if the connection gets another request.
        let length = FORGED.len();
        write!(
            connection,
            "HTTP/1.1 204 No Content\r\nContent-Length: {length}\r\n\r\n"
        )?;
        connection.stream().peek(&mut [0])?;
        connection.write_all(FORGED.as_bytes())
    });
    let lua = format!(
        "local options = {{ headers = {{ Cookie = kong.request.get_header('Cookie') }} }}
         local status = require('resty.http').new():request_uri('{}', options).status
         if status == 403 then kong.response.exit(403) end",
        server.url()
    );

    for (plugin, config) in [
        ("forward-auth", json!({"url": server.url()})),
        ("pre-function", json!({"access": [lua]})),
    ] {
        let settings = [("nginx_worker_processes", "1"), ("untrusted_lua", "on")];
        let node = Node::with_route_to(&Upstream::start("hello"), &settings);
        node.add_plugin(plugin, config);

        let anna = node.proxy.send("GET", "/", &[("Cookie", "anna")], "");
        let stranger = node.proxy.get("/");
        assert_eq!((anna.status, stranger.status), (200, 403), "{plugin}");
    }
}
