//! Directives for nginx in the settings and files of a Kong installation take effect.

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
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
fn constant_headers_replace_those_of_clients_and_plugins() {
    let upstream = Upstream::start("hello");
    let directives = "X-Tier 'a; b'; proxy_set_header X-User ''; proxy_set_header Origin ''";
    let settings = [("nginx_location_proxy_set_header", directives)];
    let node = Node::with_route_to(&upstream, &settings);
    let append = json!({"append": {"headers": ["X-Tier:plugin"]}});
    node.add_plugin("request-transformer", append);
    let origins = json!({"origins": ["https://a.test", "https://b.test"]});
    node.add_plugin("cors", origins);

    let sent = [
        ("x-tier", "client"),
        ("X-User", "admin"),
        ("X_User", "admin"),
        ("X-Other", "kept"),
        ("Origin", "https://a.test"),
    ];
    let response = node.proxy.send("GET", "/", &sent, "");
    let allowed = response.header("Access-Control-Allow-Origin");
    assert_eq!(allowed, Some("https://a.test"));

    let request = &upstream.requests()[0];
    assert_eq!(request.header_values("X-Tier"), ["a; b"]);
    assert_eq!(request.header("X-Other"), Some("kept"));
    for name in ["X-User", "X_User", "Origin"] {
        assert_eq!(request.header(name), None, "{name}");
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

/// The paths of a new CA, of a client's chain with two intermediate CAs, and of the client's key.
/// The chain ends with the CA itself, as those of many clients do.
fn new_deep_chain(folder: &Folder) -> [String; 3] {
    let [mut current, below @ ..] = ["root", "upper", "lower", "client"].map(|name| {
        let mut fields = CertificateParams::default();
        fields.distinguished_name.push(DnType::CommonName, name);
        if name != "client" {
            fields.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        (fields, KeyPair::generate().expect("a key"))
    });

    let root = current.0.self_signed(&current.1).expect("a CA").pem();
    let mut chain = root.clone();
    for (fields, key) in below {
        let signed = fields.signed_by(&key, &Issuer::from_params(&current.0, &current.1));
        chain.insert_str(0, &signed.expect("a certificate").pem());
        current = (fields, key);
    }

    [
        folder.write("ca.pem", root),
        folder.write("chain.pem", chain),
        folder.write("client.key", current.1.serialize_pem()),
    ]
}

#[test]
#[ignore = "needs curl"]
fn the_proxy_limits_the_depth_of_the_chains_of_clients() {
    let (folder, upstream) = (Folder::create(), Upstream::start("hello"));
    let [authority, chain, key] = new_deep_chain(&folder);

    // Without the directive, nginx allows one intermediate CA.
    for (depth, is_served) in [("", false), ("2", true)] {
        let settings = [
            ("nginx_proxy_ssl_verify_client", "on"),
            ("nginx_proxy_ssl_client_certificate", &authority),
            ("nginx_proxy_ssl_verify_depth", depth),
        ];
        let node = Node::with_route_to(&upstream, &settings);
        let url = format!("https://{}/", node.tls);
        let done = curl(&["--include", "--cert", &chain, "--key", &key, &url]);
        assert_eq!(done.stdout.contains(" 200"), is_served, "{done:?}");
    }
}

#[test]
fn only_upstreams_are_verified_with_proxy_ssl_trusted_certificate() {
    let (own, foreign) = (Folder::create(), Folder::create());
    let (own, foreign) = (new_certificates(&own), new_certificates(&foreign));
    let [address] = free_ports();
    let _server = Node::start(&[
        ("admin_listen", &format!("ADMIN, {address} ssl")),
        ("admin_ssl_cert", &own[1]),
        ("admin_ssl_cert_key", &own[2]),
    ]);
    let url = format!("https://localhost:{}/status", address.port());

    let both = format!("{}, {}", own[0], foreign[0]);
    for (for_upstreams, for_plugins, are_served) in [
        (&own[0], &foreign[0], [true, false]),
        (&foreign[0], &own[0], [false, true]),
        (&foreign[0], &both, [false, true]),
    ] {
        let settings = [
            ("nginx_proxy_proxy_ssl_verify", "on"),
            ("nginx_proxy_proxy_ssl_trusted_certificate", for_upstreams),
            ("lua_ssl_trusted_certificate", for_plugins),
        ];
        let node = Node::start(&settings);
        node.admin
            .add("/services", json!({"name": "a", "url": url}));
        let route = json!({"paths": ["/upstream"]});
        node.admin.add("/services/a/routes", route);

        // This route responds with 200 if its plugin can call the same server.
        let route = json!({"name": "b", "paths": ["/plugin"]});
        node.admin.add("/routes", route);
        for (name, config) in [
            ("forward-auth", json!({"url": url, "ssl_verify": true})),
            ("request-termination", json!({"status_code": 200})),
        ] {
            let plugin = json!({"name": name, "config": config});
            node.admin.add("/routes/b/plugins", plugin);
        }

        let seen = ["/upstream", "/plugin"].map(|path| node.proxy.get(path).status == 200);
        assert_eq!(seen, are_served, "{settings:?}");

        let checked = node.run_with(&["check", "--json"], &settings);
        let is_named = checked.stdout.contains("upstream-authorities");
        assert_eq!(is_named, *for_plugins == both, "{checked:?}");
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
        let service = json!({"name": "private", "url": format!("https://{address}"),
            "tls_verify": false});
        node.admin.add("/services", service);
        node.admin
            .add("/services/private/routes", json!({"paths": ["/"]}));
        assert_eq!(node.proxy.get("/status").status, status);
    }
}
