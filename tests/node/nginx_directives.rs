//! Directives for nginx in the settings and files of a Kong installation take effect.

use support::{Folder, Node, Upstream, troop};

#[test]
fn a_limit_for_the_proxy_rejects_larger_bodies() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[("nginx_proxy_client_max_body_size", "1k")]);
    for (size, status) in [(1000, 200), (2000, 413)] {
        let response = node.proxy.send("POST", "/", &[], "a".repeat(size));
        assert_eq!(response.status, status, "{size}");
    }
}

#[test]
fn included_directives_change_the_headers_of_responses() {
    let folder = Folder::create();
    folder.write(
        "headers.conf",
        "add_header X-Frame-Options DENY always; add_header X-Tier 'a; b';\n\
         more_set_headers 'Server: shop'; more_clear_headers 'X-Kong-*' X-Tier;\n\
         proxy_hide_header Via;",
    );
    let upstream = Upstream::start("hello");
    let include = folder.path("headers.conf");
    let node = Node::with_route_to(&upstream, &[("nginx_proxy_include", &include)]);

    let response = node.proxy.get("/");
    assert_eq!(response.text(), "hello");
    for (name, value) in [
        ("X-Frame-Options", Some("DENY")),
        ("X-Tier", Some("a; b")),
        ("Server", Some("shop")),
        ("X-Kong-Request-Id", None),
        ("X-Kong-Proxy-Latency", None),
        ("Via", None),
    ] {
        assert_eq!(response.header(name), value, "{name}");
    }
}

#[test]
fn the_file_of_prepare_can_be_passed_as_the_template() {
    let folder = Folder::create();
    folder.write("template", "http { client_max_body_size 1k; }");
    let (template, prepared) = (folder.path("template"), folder.path("prefix/nginx.conf"));
    let upstream = Upstream::start("hello");

    for (options, status) in [(&[][..], 200), (&["--nginx-conf", &template][..], 413)] {
        let prefix = folder.path("prefix");
        let done = troop(&[&["prepare", "-p", &prefix][..], options].concat(), &[]);
        assert!(done.success, "{done:?}");

        let node = Node::with_route_to(&upstream, &[("nginx_template", &prepared)]);
        let response = node.proxy.send("POST", "/", &[], "a".repeat(2000));
        assert_eq!(response.status, status, "{options:?}");
    }
}
