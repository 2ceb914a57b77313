use std::fs;

use tempfile::TempDir;

use super::*;
use crate::losses::in_settings;

/// A folder with these files, which is also the prefix.
fn folder(files: &[(&str, &str)]) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    for (name, text) in files {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("a folder");
        fs::write(path, text).expect("written");
    }
    folder
}

fn settings_in(folder: &TempDir, pairs: &[(&str, &str)]) -> Settings {
    let prefix = folder.path().display().to_string();
    Settings::from_pairs(&[pairs, &[("prefix", &prefix)]].concat()).expect("valid settings")
}

/// The report for these settings and files, with `template` as `kong/templates/nginx_kong.lua`.
/// Paths in it are relative to the prefix.
fn report(pairs: &[(&str, &str)], files: &[(&str, &str)], template: Option<&str>) -> LossReport {
    let module = Vec::from_iter(template.map(|text| ("nginx_kong.lua", text)));
    let folder = folder(&[files, &module].concat());
    let modules = module.iter().map(|(name, _)| folder.path().join(name));
    let modules = Vec::from_iter(modules.map(|path| (path, NginxBlock::Http)));

    let mut report = in_settings(&settings_in(&folder, pairs), &modules);
    let prefix = format!("{}/", folder.path().display());
    for loss in &mut report.losses {
        loss.name = loss.name.replace(&prefix, "");
        loss.description = loss.description.replace(&prefix, "");
    }
    for warning in &mut report.warnings {
        *warning = warning.replace(&prefix, "");
    }
    report
}

/// The report for a file that this setting includes.
fn included(setting: &str, text: &str) -> LossReport {
    report(&[(setting, "a.conf")], &[("a.conf", text)], None)
}

fn names(report: &LossReport) -> Vec<&str> {
    Vec::from_iter(report.losses.iter().map(|loss| loss.name.as_str()))
}

#[test]
fn restrictions_and_unknown_directives_are_losses_in_every_block() {
    for (prefix, _) in BLOCKS_OF_SETTINGS {
        for (directive, rest) in [
            ("auth_basic", "'Admin';"),
            ("deny", "all;"),
            ("location", "/a/internal { deny all; }"),
            ("ssl_verify_client", "on;"),
            ("if", "($http_x_key = '') { return 403; }"),
            ("access_by_lua_block", "{ ngx.exit(403) }"),
            ("modsecurity", "on;"),
            ("never_heard_of", "off;"),
        ] {
            let text = format!("# a comment\n{directive} {rest}");
            let found = included(&format!("{prefix}include"), &text);
            assert_eq!(names(&found), [format!("nginx:a.conf:{directive}")]);
            assert!(found.losses[0].description.starts_with("a.conf:2: "));
        }
    }
}

#[test]
fn a_long_list_is_one_loss_whose_values_are_not_shown() {
    let found = included("nginx_http_include", &"deny 192.0.2.1;\n".repeat(5000));
    let expected = "a.conf:1,2,3,4,5,6,7,8,9,10 and 4990 more: cannot apply the nginx directive \
                    deny; without it, requests that it would reject or change get through as they \
                    are";
    assert_eq!(found.losses.len(), 1);
    assert_eq!(found.losses[0].description, expected);
}

#[test]
fn harmless_directives_are_one_warning() {
    let text = "gzip on; tcp_nopush on; auth_basic off; proxy_read_timeout 5s; gzip_vary on;";
    let pairs = [
        ("nginx_proxy_include", "a.conf"),
        ("nginx_proxy_gzip", "off"),
    ];
    let found = report(&pairs, &[("a.conf", text)], None);
    assert_eq!(found.losses, []);
    let expected = "a.conf: these nginx directives have no effect: auth_basic, \
                    gzip (give nginx_proxy_gzip the same value), proxy_read_timeout, tcp_nopush";
    assert_eq!(found.warnings, [expected]);
}

/// The settings with a file that `include` names, which must have no loss.
fn applied(include: &str, text: &str, pairs: &[(&str, &str)]) -> Settings {
    let folder = folder(&[("a.conf", text)]);
    let settings = settings_in(&folder, &[pairs, &[(include, "a.conf")]].concat());
    assert_eq!(in_settings(&settings, &[]).losses, [], "{text}");
    settings
}

#[test]
fn a_directive_gives_its_value_to_the_setting_that_does_the_same() {
    for (directive, value, setting) in [
        (
            "client_max_body_size",
            "1k",
            "nginx_http_client_max_body_size",
        ),
        ("client_body_buffer_size", "9m", "client_body_buffer_size"),
        ("set_real_ip_from", "10.0.0.0/8", "trusted_ips"),
        ("lua_shared_dict", "b 1m", "nginx_http_lua_shared_dict"),
        ("ssl_protocols", "TLSv1.3", "ssl_protocols"),
        ("proxy_ssl_verify_depth", "7", "lua_ssl_verify_depth"),
        ("ssl_verify_depth", "2", "proxy_verify_depth"),
        ("keepalive_timeout", "5s", "nginx_http_keepalive_timeout"),
    ] {
        let text = format!("{directive} {value};");
        for include in ["nginx_http_include", "nginx_proxy_include"] {
            assert_eq!(applied(include, &text, &[]).texts[setting], value);
        }

        let name = format!("nginx_proxy_{directive}");
        let settings = Settings::from_pairs(&[(&name, value)]).expect("valid settings");
        assert_eq!(settings.texts[setting], value);
        assert_eq!(settings.without_effect(), []);
    }
}

#[test]
fn an_inner_block_wins_and_a_contradiction_is_a_loss() {
    let (text, outer) = (
        "client_max_body_size 1k;",
        ("nginx_http_client_max_body_size", "9m"),
    );
    let settings = applied("nginx_proxy_include", text, &[outer]);
    assert_eq!(settings.nginx_http_client_max_body_size.0, 1024);

    let inner = ("nginx_location_client_max_body_size", "0");
    let settings = applied("nginx_proxy_include", text, &[inner]);
    assert_eq!(settings.nginx_http_client_max_body_size.0, 0);

    let found = report(
        &[outer, ("nginx_http_include", "a.conf")],
        &[("a.conf", text)],
        None,
    );
    assert!(found.losses[0].description.contains(outer.0));
}

#[test]
fn only_the_addresses_that_nginx_would_trust_are_added() {
    let text = "set_real_ip_from 10.0.0.0/8; set_real_ip_from 192.0.2.1; real_ip_header A;";
    let given = [("trusted_ips", "::1")];
    let settings = applied("nginx_location_include", text, &given);
    assert_eq!(settings.texts["trusted_ips"], "::1, 10.0.0.0/8, 192.0.2.1");
    assert_eq!(settings.real_ip_header, "A");

    // Kong writes its settings into the proxy's `server`, which then inherits neither.
    let settings = applied("nginx_http_include", text, &given);
    assert_eq!(settings.texts["trusted_ips"], "::1");
    assert_eq!(settings.real_ip_header, "X-Real-IP");
}

#[test]
fn an_unusable_value_spoils_no_other() {
    let text = "keepalive_timeout 65 60; client_max_body_size 1k; add_header A $a; add_header B 2;";
    let settings = applied("nginx_proxy_include", text, &[]);
    assert_eq!(settings.nginx_http_keepalive_timeout.0.as_secs(), 75);
    assert_eq!(settings.nginx_http_client_max_body_size.0, 1024);
    assert_eq!(settings.nginx_proxy_add_header.added[0].name, "B");
}

#[test]
fn a_directive_whose_loss_is_accepted_stays_without_effect() {
    let settings = Settings::from_pairs(&[
        ("nginx_proxy_client_max_body_size", "1k"),
        ("accept_losses", "setting:nginx_proxy_client_max_body_size"),
    ]);
    let settings = settings.expect("valid settings");
    assert_eq!(settings.nginx_http_client_max_body_size.0, 0);
}

#[test]
fn headers_that_cannot_be_applied_are_losses_if_they_protect() {
    for (text, is_loss) in [
        ("add_header X-Request-ID $request_id;", false),
        ("proxy_hide_header X-Frame-Options;", false),
        ("add_header Content-Security-Policy $policy;", true),
        ("proxy_hide_header Access-Control-Allow-Origin;", true),
        ("more_clear_headers -s 404 Server;", true),
        ("more_clear_headers 'Content-*';", true),
        ("more_set_headers 'Server: $host';", true),
    ] {
        let settings = settings_in(&folder(&[("a", text)]), &[("nginx_proxy_include", "a")]);
        assert_eq!(settings.nginx_proxy_add_header.added, [], "{text}");
        let found = included("nginx_proxy_include", text);
        assert_eq!(found.losses.len(), usize::from(is_loss), "{text}");
    }
}

#[test]
fn a_server_is_a_loss_if_troop_would_get_its_requests() {
    for (body, is_loss) in [
        ("listen 9080; location / { root /srv; }", false),
        ("listen [::]:9080 ssl; listen unix:/a; deny all;", false),
        ("listen 9080; listen 8000; server_name a; deny all;", true),
        ("server_name a; deny all;", true),
        ("listen 9080; include ports.conf;", true),
        (
            "listen 9542; content_by_lua_block { require 'kong.plugins.prometheus.serve' }",
            false,
        ),
        ("listen 9080; access_by_lua_block { Kong.access() }", true),
    ] {
        let found = included("nginx_http_include", &format!("server {{ {body} }}"));
        let counts = (found.losses.len(), found.warnings.len());
        assert_eq!(counts, (is_loss.into(), (!is_loss).into()), "{body}");
    }
}

#[test]
fn a_map_is_a_loss_if_only_lua_code_can_read_it() {
    let map = "map $status $shown { 200 0; default 1; }";
    for (more, log, is_loss) in [
        ("access_log /dev/stdout combined if=$shown;", "off", false),
        ("log_format short '${shown}';", "off", false),
        ("", "/dev/stdout combined if=$shown", false),
        ("log_format short '$shown_too';", "off", true),
    ] {
        let pairs = [("nginx_http_include", "a.conf"), ("proxy_access_log", log)];
        let found = report(&pairs, &[("a.conf", &format!("{map} {more}"))], None);
        assert_eq!(found.losses.len(), usize::from(is_loss), "{more} {log}");
    }
}

#[test]
fn settings_are_judged_like_the_lines_of_files() {
    for (setting, value, lost) in [
        ("nginx_admin_deny", "all", Some("")),
        ("nginx_sproxy_deny", "all", Some("")),
        ("nginx_proxy_modsecurity", "on", Some("")),
        ("nginx_proxy_client_max_body_size", "1m", None),
        ("nginx_proxy_client_max_body_size", "large", Some("")),
        ("nginx_location_proxy_set_header", "X-User ''", None),
        ("nginx_location_proxy_set_header", "X-Tier 'a; b'", None),
        ("nginx_location_proxy_set_header", "X-User $user", Some("")),
        ("nginx_location_proxy_set_header", "Host a.test", Some("")),
        ("nginx_location_proxy_set_header", "X-Real-IP ::1", Some("")),
        ("nginx_location_proxy_set_header", "Upgrade h2c", Some("")),
        ("nginx_proxy_gzip", "on; } server { deny all", Some("")),
        ("keyring_enabled", "on", Some("")),
        ("admin_gui_auth", "basic-auth", Some("")),
        ("nginx_admin_allow", "10.0.0.0/8; deny all", Some(":deny")),
        ("nginx_proxy_gzip", "on; deny all", Some(":deny")),
        ("nginx_http_charset", "UTF-8; deny all;", Some(":deny")),
        ("nginx_proxy_gzip", "on; add_header A b", None),
        ("nginx_proxy_proxy_set_header", "X-User ''", None),
        ("nginx_proxy_ssl_verify_client", "off", None),
        ("nginx_proxy_ssl_verify_client", "on", Some("")),
        ("nginx_proxy_ssl_verify_client", "optional_no_ca", Some("")),
        ("nginx_proxy_proxy_ssl_certificate", "/missing.crt", None),
        ("nginx_location_mirror", "/copy", None),
        (
            "nginx_proxy_ssl_conf_command",
            "Options +UnsafeLegacyRenegotiation",
            None,
        ),
        (
            "nginx_proxy_ssl_conf_command",
            "Options -SessionTicket",
            Some(""),
        ),
        ("nginx_admin_deny", "", None),
        ("nginx_proxy_client_max_body_size", "0", None),
        ("nginx_http_limit_rate", "1k", Some("")),
        ("nginx_proxy_proxy_ignore_headers", "X-Accel-Expires", None),
        ("nginx_http_ignore_invalid_headers", "off", None),
        ("nginx_proxy_proxy_pass_request_headers", "off", Some("")),
        ("nginx_proxy_proxy_cookie_flags", "~ secure", Some("")),
        ("nginx_main_env", "SECRET; env OTHER", None),
    ] {
        let expected = Vec::from_iter(lost.map(|end| format!("setting:{setting}{end}")));
        let found = report(&[(setting, value)], &[], None);
        assert_eq!(names(&found), expected, "{setting} = {value}");
    }
}

#[test]
fn accepting_one_loss_accepts_no_other() {
    let folder = folder(&[("a b,#.conf", "deny all; auth_request /check;")]);
    let include = ("nginx_admin_include", "'a b,#.conf'");
    let found = in_settings(&settings_in(&folder, &[include]), &[]);

    let accepting = settings_in(&folder, &[("accept_losses", &found.losses[1].name)]);
    let errors = found.errors(&accepting);
    assert!(errors.len() == 1 && errors[0].contains("a%20b%2C%23.conf:auth_request"));
    assert!(found.all_warnings(&accepting)[0].ends_with("they are; this loss is accepted"));
}

#[test]
fn includes_are_followed_through_patterns_and_other_files() {
    let files = [
        ("conf.d/1.conf", "include inner;\ninclude none/*.conf;"),
        ("conf.d/.hidden.conf", "auth_basic x;"),
        ("conf.d/2.conf.disabled", "auth_basic x;"),
        ("inner", "include mime.types; deny all;"),
    ];
    let found = report(&[("nginx_http_include", "conf.d/*.conf")], &files, None);
    assert_eq!(names(&found), ["nginx:inner:deny"]);
    assert!(found.warnings[0].starts_with("no file matches none/*.conf"));
}

#[test]
fn what_cannot_be_read_is_a_loss() {
    for (text, name) in [
        ("include missing.conf;", "nginx:missing.conf"),
        ("include folder;", "nginx:folder"),
        ("gzip on;\n'deny all;", "nginx:a.conf"),
        ("include a.conf; include a.conf;", "nginx:a.conf:include"),
        ("include large;", "nginx:large"),
    ] {
        let large = " ".repeat(if name == "nginx:large" { 17 << 20 } else { 0 });
        let files = [("a.conf", text), ("folder/b", ""), ("large", &large)];
        let found = report(&[("nginx_http_include", "a.conf")], &files, None);
        assert_eq!(names(&found), [name]);
    }
}

#[test]
fn constants_are_applied_and_those_of_the_location_win() {
    let pairs = [
        ("nginx_location_set", "$tier gold"),
        ("nginx_proxy_set", "$tier free; set $Empty ''"),
        ("nginx_admin_set", "$other 1"),
    ];
    let found = report(&pairs, &[], None);
    assert_eq!(found.losses, []);
    let variables = found.variables.iter().map(|(a, b)| (&a[..], &b[..]));
    assert_eq!(Vec::from_iter(variables), [("empty", ""), ("tier", "gold")]);
}

#[test]
fn other_uses_of_set_are_losses() {
    for text in [
        "set $user $http_x_user;",
        "set $limit_rate 1k;",
        "set $args '';",
        "set $upstream_host a;",
        "set $a;",
    ] {
        let found = included("nginx_proxy_include", text);
        assert_eq!(names(&found), ["nginx:a.conf:set"], "{text}");
        assert!(found.variables.is_empty());
    }
}

/// The shape of Kong's template, with two places for additions.
const TEMPLATE: &str = r#"-- our copy
return [[
> for _, el in ipairs(nginx_http_directives) do
$(el.name) $(el.value);
> end
init_by_lua_block { Kong = require 'kong' Kong.init() }
> if #proxy_listeners > 0 then
server {
    server_name kong;
    listen $(entry.listener:gsub("a", ""));
    access_log ${{PROXY_ACCESS_LOG}};
    access_by_lua_block { Kong.access() }
    location / {
        set $upstream_uri '';
        proxy_set_header X-Forwarded-For $upstream_x_forwarded_for;
        proxy_pass $upstream_scheme://kong_upstream$upstream_uri;
        #proxy
    }
}
> end
server {
    server_name kong_admin;
    listen $(entry.listener);
    location / {
        #admin
        content_by_lua_block { Kong.admin_content() }
    }
}
]]
"#;

fn changed_template(old: &str, new: &str) -> LossReport {
    report(&[], &[], Some(&TEMPLATE.replace(old, new)))
}

#[test]
fn what_kong_has_in_its_template_is_no_loss() {
    let found = changed_template("#proxy\n", "set $tier gold;\n");
    assert_eq!((found.losses, found.warnings), (vec![], vec![]));
    assert_eq!(found.variables["tier"], "gold");
}

#[test]
fn additions_to_a_template_are_named_with_their_line() {
    for (old, new, line) in [
        ("#admin", "auth_basic 'Admin';", 25),
        ("#admin", "deny ${{OUR_NETWORK}};", 25),
        ("#admin", "internal;", 25),
        ("#admin", "include $(path);", 25),
        ("#admin", "> if strict then\ndeny all;\n> end", 26),
        ("#proxy\n", "> if strict then\nset $a b;\n> end\n", 18),
        ("#proxy\n", "set $a $(os.getenv('A'));\n", 17),
        ("#proxy\n", "proxy_set_header X-User '';\n", 17),
        ("Kong.access()", "require('ours').check() Kong.access()", 12),
        ("listen $(entry.listener);", "listen 127.0.0.1:8001;", 21),
    ] {
        let found = changed_template(old, new);
        assert_eq!(found.losses.len(), 1, "{new}: {:?}", found.losses);
        let place = format!("nginx_kong.lua:{line}: ");
        assert!(found.losses[0].description.starts_with(&place), "{new}");
    }
}

#[test]
fn a_module_that_computes_its_template_is_a_loss() {
    for (old, new) in [
        ("]]\n", "]] .. 'deny all;'\n"),
        ("-- our copy", "local extra = 1"),
    ] {
        assert_eq!(names(&changed_template(old, new)), ["nginx:nginx_kong.lua"]);
    }
}
