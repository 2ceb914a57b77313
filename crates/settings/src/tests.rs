use std::time::Duration;

use troop_routing::router::RouterFlavor;

use super::source::parse_file;
use super::value::HeadBuffers;
use super::*;

fn errors(pairs: &[(&str, &str)]) -> Vec<String> {
    Settings::from_pairs(pairs).expect_err("a bad value").0
}

fn owned(pairs: &[(&str, &str)]) -> Overrides {
    let mut owned = Overrides::new();
    for (name, value) in pairs {
        owned.insert(name.to_string(), value.to_string());
    }
    owned
}

fn from_file(text: &str, environment: &[(&str, &str)], overrides: &[(&str, &str)]) -> Settings {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(file.path(), text).expect("written");
    let sources = Sources {
        file: Some(file.path().into()),
        environment: owned(environment),
        overrides: owned(overrides),
        ..Sources::default()
    };
    Settings::load(&sources).expect("good settings")
}

#[test]
fn defaults_are_good_and_kongs() {
    let settings = Settings::from_pairs(&[]).expect("the defaults");
    assert_eq!(settings.database, Database::Embedded);
    assert_eq!(settings.router_flavor, RouterFlavor::TraditionalCompatible);
    assert_eq!(settings.proxy_listen.len(), 2);
    assert!(
        settings.proxy_listen[1].ssl
            && settings.proxy_listen[1].http2
            && settings.proxy_listen[1].reuseport
    );
    assert_eq!(settings.proxy_listen[0].backlog, 16384);
    assert!(
        settings.headers.via && settings.headers.request_id && !settings.headers.upstream_status
    );
    assert_eq!(
        settings.nginx_http_keepalive_timeout,
        TimeSpan(Duration::from_secs(75))
    );
    assert_eq!(
        settings.nginx_http_large_client_header_buffers,
        HeadBuffers {
            number: 4,
            size: 8192
        }
    );
    assert!(settings.stream_listen.is_empty());
    assert!(settings.prefix.is_absolute());
    assert!(settings.without_effect().is_empty());
}

#[test]
fn later_sources_win() {
    let file =
        "log_level = debug  # loud\nproxy_listen=off\npg_password = a\\#b\nlua_max_uri_args = 7\n";
    let environment = [
        ("KONG_LOG_LEVEL", "info"),
        ("KONG_LUA_MAX_URI_ARGS", "8"),
        ("TROOP_LUA_MAX_URI_ARGS", "9"),
        ("HOME", "/x"),
    ];
    let settings = from_file(file, &environment, &[("prefix", "/p")]);
    assert_eq!(settings.log_level.as_str(), "info");
    assert!(settings.proxy_listen.is_empty());
    assert_eq!(settings.lua_max_uri_args, 9);
    assert_eq!(settings.prefix, std::path::Path::new("/p"));
    assert_eq!(settings.without_effect(), [("lua_max_uri_args", UNUSED)]);
    assert_eq!(settings.as_json()["pg_password"], "******");
}

#[test]
fn an_emptied_value_is_unset() {
    let settings = from_file(
        "headers =\nlog_level =\ndns_stale_ttl = NONE\n",
        &[("KONG_PLUGINS", "")],
        &[],
    );
    assert_eq!(settings.headers, EnabledHeaders::default());
    assert!(settings.plugins.is_empty());
    assert_eq!(settings.log_level.as_str(), "notice");
    assert_eq!(settings.dns_stale_ttl, 3600.0);
}

#[test]
fn file_syntax() {
    let text = "\u{feff}# comment\r\n a = 1 \r\n\nb = x = y # why\nc = \\#1\n; another\nD-e = 1, \
        \\\n  2 # \\\nf=\ng = \"q\"\n";
    let expected = [
        ("a", "1"),
        ("b", "x = y"),
        ("c", "#1"),
        ("d_e", "1, 2"),
        ("f", ""),
        ("g", "\"q\""),
    ];
    assert_eq!(
        parse_file(text),
        (
            expected.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
            vec![]
        )
    );
}

#[test]
fn settings_without_an_equals_sign_are_errors_with_their_numbers() {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(
        file.path(),
        "a = 1\ndatabase: off\n\nadmin_listen: [::1]:1 backlog=1\nlog_level = loud\n",
    )
    .expect("written");
    let sources = Sources {
        file: Some(file.path().into()),
        ..Sources::default()
    };
    let path = file.path().display();
    assert_eq!(
        Settings::load(&sources)
            .expect_err("lines without a meaning")
            .0,
        [
            format!("{path}:2: there is no `=`: write `database = VALUE`"),
            format!("{path}:4: there is no `=`: write `admin_listen = VALUE`"),
            "log_level has an invalid value: 'loud' (debug, info, notice, warn, error, crit, \
                alert, emerg)"
                .to_owned(),
            "a has no effect: unknown setting".to_owned(),
        ]
    );
}

#[test]
fn rules_about_invalid_settings_are_not_checked() {
    let pairs = [
        ("cluster", "on"),
        ("cluster_insecure", "on"),
        ("cluster_listen", "127.0.0.1:x"),
        ("upstream_keepalive_idle_timeout", "-1"),
    ];
    let errors = errors(&pairs);
    assert_eq!(
        errors.len(),
        2,
        "the address is invalid, so nothing can be said about its interface: {errors:?}"
    );
}

#[test]
fn plugins_that_are_not_there_are_errors() {
    assert_eq!(
        errors(&[
            (
                "plugins",
                "bundled, ai-rag-injector,rate-limitng,my-plugin,off"
            ),
            ("lua_package_path", "/some/dir;/lua/?.lua;;"),
            ("vaults", "bundled,conjur")
        ]),
        [
            "plugins: 'ai-rag-injector' is not part of this release; remove it",
            "plugins: there is no plugin 'rate-limitng'; did you mean 'rate-limiting'?",
            "plugins: there is no plugin 'my-plugin', and no kong/plugins/my-plugin/handler.lua in \
                lua_package_path; tried /some/dir, /lua/kong/plugins/my-plugin/handler.lua, \
                /usr/local/share/lua/5.1/kong/plugins/my-plugin/handler.lua, \
                /usr/local/share/lua/5.1/kong/plugins/my-plugin/handler/init.lua; \
                '/some/dir' has no '?': did you mean '/some/dir/?.lua'?",
            "vaults: 'conjur' is not part of this release; available: env, hcv, aws, gcp, azure",
        ]
    );
    for good in [
        "bundled",
        "off",
        "",
        "key-auth",
        "key-auth, acl",
        "bundled,cors",
    ] {
        Settings::from_pairs(&[("plugins", good)]).expect(good);
    }
}

#[test]
fn a_boolean_is_on_or_off() {
    for (text, value) in [
        ("on", true),
        ("true", true),
        ("off", false),
        ("false", false),
        ("no", false),
        ("0", false),
        ("", false),
    ] {
        assert_eq!(
            Settings::from_pairs(&[("client_ssl", text)])
                .expect(text)
                .client_ssl,
            value,
            "{text}"
        );
    }
    assert_eq!(
        errors(&[("client_ssl", "yes")]),
        ["client_ssl must be on or off: 'yes'"]
    );
}

#[test]
fn all_errors_at_once_in_kongs_words() {
    assert_eq!(
        errors(&[
            ("lua_max_uri_args", "many"),
            ("log_level", "loud"),
            ("trusted_ips", "10.0.0.0/8,nope")
        ]),
        [
            "log_level has an invalid value: 'loud' (debug, info, notice, warn, error, crit, \
                alert, emerg)",
            "trusted_ips must be a comma separated list in the form of IPv4 or IPv6 address or \
                CIDR block or 'unix:', got 'nope'",
            "lua_max_uri_args is not a number: 'many'",
        ]
    );
    assert_eq!(
        errors(&[("headers", "via,x")]),
        [
            "headers: invalid entry 'x'; available: off, server_tokens, latency_tokens, Server, \
                Via, X-Kong-Proxy-Latency, X-Kong-Upstream-Latency, X-Kong-Response-Latency, \
                X-Kong-Admin-Latency, X-Kong-Upstream-Status, X-Kong-Request-Id"
        ]
    );
    assert!(
        errors(&[("admin_listen", "8001")])[0]
            .starts_with("admin_listen: invalid entry '8001'; add an address")
    );
    assert!(
        errors(&[("proxy_listen", "1.2.3.4:80 sll")])[0]
            .starts_with("proxy_listen: invalid entry '1.2.3.4:80 sll'; the options")
    );
    assert_eq!(
        errors(&[("node_id", "1")]),
        ["node_id must be a valid UUID"]
    );
    assert_eq!(
        errors(&[("port_maps", "80:0")]),
        ["invalid port mapping (`port_maps`): 80:0"]
    );
    assert_eq!(
        errors(&[("ssl_cert", "/nowhere/x.crt")]),
        [
            "ssl_cert_key must be specified",
            "ssl_cert: no such file at /nowhere/x.crt"
        ]
    );
    assert!(
        errors(&[("error_template_json", "/nowhere")])[0]
            .starts_with("error_template_json: could not read /nowhere: ")
    );
    assert_eq!(
        errors(&[("database", "mysql")]),
        ["database has an invalid value: 'mysql' (embedded, off, postgres)"]
    );
    let error = &errors(&[("database", "cassandra")])[0];
    assert!(error.ends_with("(embedded, off, postgres)"), "{error}");
}

#[test]
fn the_sign_in_of_enterprise_is_a_loss_unless_roles_are_enforced() {
    let settings = Settings::from_pairs(&[("admin_gui_auth", ""), ("admin_gui_auth_conf", "{}")])
        .expect("closed nothing");
    let expected = [
        ("admin_gui_auth", enterprise::ENTERPRISE),
        ("admin_gui_auth_conf", crate::sign_in::NO_PROVIDER),
    ];
    assert_eq!(settings.without_effect(), expected);
    assert_eq!(similar_setting("admin_gui_auth_header"), None);
    for (kind, is_accepted) in [("basic-auth", true), ("ldap-auth-advanced", false)] {
        let settings = Settings::from_pairs(&[("admin_gui_auth", kind), ("enforce_rbac", "on")]);
        let losses = enterprise::losses(&settings.expect("valid"));
        assert_eq!(losses.is_empty(), is_accepted, "{kind}");
    }
}

#[test]
fn misspelt_directives_are_unknown_settings() {
    let body_size = Some("nginx_http_client_max_body_size");
    for name in ["nginx_http_client_max_body_siz", "client_max_body_size"] {
        let settings = Settings::from_pairs(&[(name, "1m")]).expect("a warning");
        assert_eq!(
            (settings.without_effect(), similar_setting(name)),
            (vec![(name, UNKNOWN)], body_size)
        );
    }
    assert_eq!(similar_setting("nginx_http_sub_filter"), None);
}

#[test]
fn of_two_variables_with_different_values_one_has_no_effect() {
    let environment = [
        ("KONG_STATUS_LISTEN", "off"),
        ("TROOP_STATUS_LISTEN", "127.0.0.1:9000"),
        ("KONG_REAL_IP_HEADER", "X-A"),
        ("TROOP_NGINX_PROXY_REAL_IP_HEADER", "X-B"),
        ("KONG_LOG_LEVEL", "warn"),
        ("TROOP_LOG_LEVEL", "warn"),
    ];
    let settings = from_file("status_listen = off\n", &environment, &[]);
    assert_eq!(
        (
            settings.status_listen[0].address.port(),
            &*settings.real_ip_header
        ),
        (9000, "X-B")
    );
    let overridden = [
        ("KONG_REAL_IP_HEADER", "TROOP_NGINX_PROXY_REAL_IP_HEADER"),
        ("KONG_STATUS_LISTEN", "TROOP_STATUS_LISTEN"),
    ];
    assert_eq!(settings.hidden_variables(), overridden);
}

#[test]
fn a_file_that_was_asked_for_must_exist() {
    let sources = Sources {
        file: Some("/nowhere/troop.conf".into()),
        ..Sources::default()
    };
    assert_eq!(
        Settings::load(&sources).expect_err("no file").0,
        ["no file at: /nowhere/troop.conf; correct the path, or create this settings file"]
    );
}

#[test]
fn aliases_and_directives() {
    let settings = from_file(
        "nginx_proxy_real_ip_header = X-Forwarded-For\nnginx_http_foo = 1\nbar = 2\n",
        &[],
        &[],
    );
    assert_eq!(settings.real_ip_header, "X-Forwarded-For");
    assert_eq!(
        settings.without_effect(),
        [("bar", UNKNOWN), ("nginx_http_foo", ignored::NGINX)]
    );
    assert_eq!(
        settings.as_json()["nginx_proxy_real_ip_header"],
        "X-Forwarded-For"
    );
}

#[test]
fn a_declared_configuration_needs_a_node_without_a_store() {
    let given = [("declarative_config_string", "{}")];
    let settings = Settings::from_pairs(&given).expect("good settings");
    assert_eq!(
        settings.without_effect(),
        [("declarative_config_string", NOT_DECLARED)]
    );
    let settings = Settings::from_pairs(&[given[0], ("database", "off")]).expect("good settings");
    assert_eq!(settings.without_effect(), []);
}

#[test]
fn a_secret_without_a_cluster_has_no_effect() {
    let given = [("cluster_secret", "0123456789abcdef0123456789abcdef")];
    let settings = Settings::from_pairs(&given).expect("good settings");
    assert_eq!(
        settings.without_effect(),
        [("cluster_secret", NOT_CLUSTERED)]
    );
}

#[test]
fn the_cluster_name_and_the_longest_isolation_are_checked() {
    for (name, value, is_valid) in [
        ("cluster_name", "eu-west-1/My_shop.2", true),
        ("cluster_name", &"a".repeat(255), true),
        ("cluster_name", &"a".repeat(256), false),
        ("cluster_name", "$(NAMESPACE)/kong", false),
        ("cluster_max_isolation", "30", true),
        ("cluster_max_isolation", "-1", false),
    ] {
        let secret = ("cluster_secret", "0123456789abcdef0123456789abcdef");
        let settings = Settings::from_pairs(&[("cluster", "on"), secret, (name, value)]);
        assert_eq!(settings.is_ok(), is_valid, "{name} = {value}");
    }
}

#[test]
fn a_path_is_never_taken_for_the_secret() {
    let secrets = |entry: &str| {
        let settings = Settings::from_pairs(&[("encryption_keys", entry)]).expect("good settings");
        settings.encryption_secrets().expect("secrets").0
    };
    let base64 = "q3Zr/8Kd+1mXo0Vb7Tn/Yc5Hs2Lw9EfA4uJg6PiRxNk=";
    assert_eq!(secrets(base64), [base64]);

    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), base64).expect("written");
    let depth = std::env::current_dir().expect("a folder").iter().count();
    let relative = format!("{}.{}", "../".repeat(depth), file.path().display());
    assert_eq!(secrets(&relative), [base64]);

    for missing in [
        "secrets/production/troop-encryption.key",
        "secrets/production/troop/encryption",
        "~/Secrets/Production/TroopEncryption",
        "troop-production-encryption-2026.key",
    ] {
        let found = errors(&[("encryption_keys", missing)]).concat();
        assert!(found.contains("cannot read the file"), "{found}");
        assert!(!found.contains(missing), "{found}");
    }
}

#[test]
fn nodes_have_either_a_secret_or_certificates() {
    let secret = ("cluster_secret", "0123456789abcdef0123456789abcdef");
    let cluster = ("cluster", "on");
    assert_eq!(
        errors(&[cluster]),
        [
            "cluster = on requires cluster_secret, which must be the same on all nodes; \
            `openssl rand -hex 32` creates one"
        ]
    );
    assert_eq!(
        errors(&[
            cluster,
            secret,
            ("cluster_cert", "/a"),
            ("cluster_ca_cert", "/b")
        ]),
        [
            "nodes use either cluster_secret or certificates; remove cluster_secret or \
            cluster_cert, cluster_ca_cert"
        ]
    );
}

#[test]
fn references_use_the_prefix_of_the_env_vault() {
    let environment = [("APP_LEVEL", "warn")];
    let file = "vault_env_prefix = app_\nlog_level = {vault://env/level}";
    let settings = from_file(file, &environment, &[]);
    assert_eq!(settings.log_level.as_str(), "warn");
}

#[test]
fn references_to_the_environment() {
    let environment = [("LEVEL", "warn"), ("KONG_LOG_LEVEL", "{vault://env/level}")];
    assert_eq!(from_file("", &environment, &[]).log_level.as_str(), "warn");
    assert_eq!(
        errors(&[("log_level", "{vault://env/nothing-here}")])[0],
        "failed to dereference '{vault://env/nothing-here}' for config option 'log_level': could \
         not get value from external vault (no value found): the environment variable NOTHING_HERE \
         is not set or empty"
    );
}

#[test]
fn variables_of_plugins_are_not_settings() {
    let settings = from_file("", &[("KONG_DATADOG_AGENT_HOST", "10.0.0.1")], &[]);
    assert!(settings.without_effect().is_empty());
}

#[test]
fn names_are_in_the_tables_once() {
    let mut names: Vec<&str> = TABLE
        .iter()
        .flat_map(|s| s.aliases.iter().copied().chain([s.name]))
        .collect();
    names.extend(IGNORED.iter().map(|i| i.name));
    let count = names.len();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), count);
}

#[test]
fn the_node_keeps_its_id() {
    let prefix = tempfile::tempdir().expect("a directory");
    let settings = Settings::from_pairs(&[("prefix", &prefix.path().display().to_string())])
        .expect("good settings");
    let id = settings.persistent_node_id().expect("an id");
    assert_eq!(settings.persistent_node_id().expect("the same"), id);
}

#[test]
fn certificates_must_be_usable_with_their_keys() {
    let [one, other] = ["a.test", "a.test"]
        .map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).expect("a certificate"));
    let (cert, key) = (one.cert.pem(), other.signing_key.serialize_pem());
    for (setting, key_setting) in [
        ("ssl_cert", "ssl_cert_key"),
        ("client_ssl_cert", "client_ssl_cert_key"),
    ] {
        let why =
            "certificate does not match key; in a chain, the certificate of the key comes first";
        assert_eq!(
            errors(&[("client_ssl", "on"), (setting, &cert), (key_setting, &key)]),
            [format!("{setting}: {why}")]
        );
        Settings::from_pairs(&[
            ("client_ssl", "on"),
            (setting, &cert),
            (key_setting, &one.signing_key.serialize_pem()),
        ])
        .expect("a pair");
    }
}

#[test]
fn authorities_must_hold_a_usable_certificate() {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let path = file.path().to_str().expect("a readable path");
    let made = rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("a certificate");
    let broken = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    for (text, why) in [
        ("", "no certificate in PEM text"),
        (
            &made.signing_key.serialize_pem(),
            "no certificate in PEM text",
        ),
        (broken, "no usable certificate"),
    ] {
        std::fs::write(path, text).expect("written");
        let errors = errors(&[("lua_ssl_trusted_certificate", &format!("system,{path}"))]);
        assert!(
            errors[0].starts_with(&format!("lua_ssl_trusted_certificate: {path}: {why}")),
            "{errors:?}"
        );
    }
    std::fs::write(path, format!("{broken}{}", made.cert.pem())).expect("written");
    Settings::from_pairs(&[("lua_ssl_trusted_certificate", path)]).expect("one of them is usable");
}

fn conflict(proxy: &str, admin: &str) -> bool {
    Settings::from_pairs(&[("proxy_listen", proxy), ("admin_listen", admin)]).is_err()
}

#[test]
fn listeners_need_addresses_of_their_own() {
    for (one, other) in [
        ("127.0.0.1:80", "127.0.0.1:80 ssl"),
        ("0.0.0.0:80", "127.0.0.1:80"),
        ("127.0.0.1:80", "0.0.0.0:80"),
        ("[::]:80 ipv6only=off", "127.0.0.1:80"),
        ("[::]:80", "[::1]:80"),
        ("127.0.0.1:90, 127.0.0.1:90", "off"),
    ] {
        assert!(conflict(one, other), "{one} and {other}");
    }
    for (one, other) in [
        ("127.0.0.1:80", "127.0.0.2:80"),
        ("0.0.0.0:80", "[::]:80"),
        ("0.0.0.0:0", "0.0.0.0:0"),
        ("0.0.0.0:80", "0.0.0.0:81"),
    ] {
        assert!(!conflict(one, other), "{one} and {other}");
    }
}

#[test]
fn mistakes_that_change_the_meaning_are_reported() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("troop.conf");
    let text = "log_level = info\nlog_level = debug\nssl_protocols = TLSv1.1 TLSv1.2\n";
    std::fs::write(&file, text).expect("a file");
    let sources = Sources {
        file: Some(file),
        ..Sources::default()
    };
    let warnings = Settings::load(&sources).expect("valid settings").warnings();
    assert_eq!(
        warnings,
        [
            "log_level is set more than once in the file; the last value is used",
            "ssl_protocols: TLSv1.1 has no effect: it is insecure and not supported",
        ]
    );
    for (name, value, error) in [
        ("mem_cache_size", "128", "write a unit"),
        ("admin_allowed_hosts", "http://a.test", "is not a host name"),
    ] {
        let refused = Settings::from_pairs(&[(name, value)]).expect_err("a mistake");
        assert!(refused.to_string().contains(error), "{refused}");
    }
}

#[test]
fn tracing_settings_are_checked() {
    let valid = [("tracing_instrumentations", "router, balancer")];
    assert!(Settings::from_pairs(&valid).is_ok());
    let errors = errors(&[
        ("tracing_instrumentations", "routers"),
        ("tracing_sampling_rate", "2"),
    ]);
    assert_eq!(errors[0], "tracing_sampling_rate must be between 0 and 1");
    assert!(
        errors[1].starts_with("tracing_instrumentations: invalid entry 'routers'; available: off,")
    );
}

#[test]
fn by_default_the_console_is_as_closed_as_the_admin_api() {
    for (pairs, expected) in [
        (&[][..], 2),
        (&[("admin_listen", "off")], 0),
        (
            &[("admin_listen", "off"), ("admin_gui_listen", "127.0.0.1:1")],
            1,
        ),
    ] {
        let settings = Settings::from_pairs(pairs).expect("good settings");
        assert_eq!(settings.console_listen().len(), expected, "{pairs:?}");
    }
    let error = &errors(&[("admin_gui_path", "manager")])[0];
    assert!(
        error.starts_with("admin_gui_path must be a path"),
        "{error}"
    );
}

#[test]
fn the_port_of_postgres_is_a_setting_of_its_own() {
    assert_eq!(
        errors(&[("pg_host", "127.0.0.1:5433"), ("pg_ro_host", "[::1]:5434")]),
        [
            "pg_host must not have a port; remove it, and set pg_port to 5433",
            "pg_ro_host must not have a port; remove it, and set pg_ro_port to 5434"
        ]
    );
    assert!(Settings::from_pairs(&[("pg_host", "::1")]).is_ok());
}

#[test]
fn unknown_formats_of_access_logs_cause_a_warning() {
    for listener in ["proxy", "admin", "admin_gui", "status"] {
        let name = format!("{listener}_access_log");
        for (value, warns) in [("a json", true), ("a combined", false), ("a", false)] {
            let settings = Settings::from_pairs(&[(name.as_str(), value)]);
            let warnings = settings.expect("valid settings").warnings().concat();
            assert_eq!(warnings.contains(&format!("{name}: '")), warns, "{value}");
        }
    }
}

#[test]
fn tcp_and_udp_can_share_a_port() {
    assert!(Settings::from_pairs(&[("stream_listen", "0.0.0.0:53, 0.0.0.0:53 udp")]).is_ok());
}

#[test]
fn stream_listeners_have_their_own_flags_and_ports() {
    for (name, value, expected) in [
        ("stream_listen", "0.0.0.0:53 http2", "are ssl, udp,"),
        ("stream_listen", "0.0.0.0:53 udp ssl", "can't be combined"),
        ("stream_listen", "0.0.0.0:8000", "conflicts with"),
        ("proxy_listen", "0.0.0.0:53 udp", "are ssl, http2,"),
    ] {
        assert!(errors(&[(name, value)])[0].contains(expected), "{value}");
    }
}

#[test]
fn a_line_that_means_a_setting_is_never_skipped() {
    for line in [
        "admin-listen: off",
        "enforce-rbac on",
        "KONG_ADMIN_LISTEN: off",
        "admin_listen:",
        "nginx_admin_allow 10.0.0.0/8",
        "nginx_proxy_deny: all",
    ] {
        let (_, problems) = crate::source::parse_file(line);
        assert!(problems[0].setting.is_some(), "{line}");
    }
}
