//! Directives for nginx in the settings and files of a Kong installation take effect.

use serde_json::json;
use support::{Folder, Node, Upstream, certificates, curl, free_ports, troop};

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

/// The paths of a new CA, and of a certificate and its key for `localhost`.
fn new_certificates(folder: &Folder) -> [String; 3] {
    let files = certificates::create(folder.path("").as_ref(), "localhost");
    files.map(|path| path.display().to_string())
}

#[test]
#[ignore = "needs curl"]
fn the_proxy_verifies_the_certificates_of_clients() {
    let (own, foreign) = (Folder::create(), Folder::create());
    let (own, foreign) = (new_certificates(&own), new_certificates(&foreign));
    let upstream = Upstream::start("hello");
    let code = "return kong.response.exit(200, ngx.var.ssl_client_verify)";

    for workers in ["builtin", "actix-web"] {
        for (mode, without_certificate) in [("on", ""), ("optional", "NONE")] {
            let settings = [
                ("proxy_workers", workers),
                ("nginx_proxy_ssl_verify_client", mode),
                ("nginx_proxy_ssl_client_certificate", &own[0]),
            ];
            let node = Node::with_route_to(&upstream, &settings);
            let plugin = json!({"name": "pre-function", "config": {"access": [code]}});
            node.admin.add("/plugins", plugin);

            // A plugin that asks for any certificate must not replace the verification.
            for asks in [false, true] {
                if asks {
                    let plugin = json!({"name": "tls-handshake-modifier"});
                    node.admin.add("/plugins", plugin);
                }
                let url = format!("https://{}/", node.tls);
                let with = |files: &[String; 3]| {
                    curl(&["--cert", &files[1], "--key", &files[2], &url]).stdout
                };
                let seen = [with(&own), with(&foreign), curl(&[&url]).stdout];
                assert_eq!(seen, ["SUCCESS", "", without_certificate], "{settings:?}");
            }
        }
    }
}

#[test]
fn verifying_the_clients_of_all_servers_is_a_loss() {
    let folder = Folder::create();
    let [authority, ..] = new_certificates(&folder);
    let settings = [
        ("nginx_http_ssl_verify_client", "on"),
        ("nginx_http_ssl_client_certificate", &authority),
    ];
    let done = troop(&["check"], &settings);
    assert!(done.stderr.contains("without a valid client"), "{done:?}");
}

#[test]
fn upstreams_get_the_certificate_of_proxy_ssl_certificate() {
    let (folder, [address]) = (Folder::create(), free_ports());
    let [authority, certificate, key] = new_certificates(&folder);
    let _server = Node::start(&[
        ("admin_listen", &format!("ADMIN, {address} ssl")),
        ("nginx_admin_ssl_verify_client", "on"),
        ("nginx_admin_ssl_client_certificate", &authority),
    ]);

    let directives = [
        ("nginx_proxy_proxy_ssl_certificate", certificate.as_str()),
        ("nginx_proxy_proxy_ssl_certificate_key", key.as_str()),
    ];
    for (settings, status) in [(&directives[..], 200), (&[], 502)] {
        let node = Node::start(settings);
        let service = json!({"name": "private", "url": format!("https://{address}")});
        node.admin.add("/services", service);
        node.admin
            .add("/services/private/routes", json!({"paths": ["/"]}));
        assert_eq!(node.proxy.get("/status").status, status);
    }
}
