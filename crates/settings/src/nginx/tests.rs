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
    let expected =
        "a.conf:1,2,3,4,5,6,7,8,9,10 and 4990 more: cannot apply the nginx directive deny";
    assert_eq!(found.losses.len(), 1);
    assert_eq!(found.losses[0].description, expected);
}

#[test]
fn harmless_directives_are_one_warning() {
    let text = "gzip on; tcp_nopush on; auth_basic off; proxy_read_timeout 5s; gzip_vary on;";
    let found = included("nginx_proxy_include", text);
    assert_eq!(found.losses, []);
    let expected = "a.conf: these nginx directives have no effect: auth_basic, \
                    gzip (give nginx_proxy_gzip the same value), proxy_read_timeout, tcp_nopush";
    assert_eq!(found.warnings, [expected]);
}

#[test]
fn a_directive_is_no_loss_once_a_setting_has_its_value() {
    let hsts = "Strict-Transport-Security 'max-age=1; preload'";
    for (directive, value, setting, same, other) in [
        (
            "client_max_body_size",
            "1m",
            "nginx_http_client_max_body_size",
            "1m",
            "9m",
        ),
        (
            "client_body_buffer_size",
            "9m",
            "client_body_buffer_size",
            "9m",
            "2m",
        ),
        (
            "set_real_ip_from",
            "10.0.0.0/8",
            "trusted_ips",
            "::1, 10.0.0.0/8",
            "::1",
        ),
        ("add_header", hsts, "nginx_proxy_add_header", hsts, "A b"),
        (
            "lua_shared_dict",
            "b 1m",
            "nginx_http_lua_shared_dict",
            "a 1m; b 1m",
            "a 1m",
        ),
        (
            "ssl_protocols",
            "TLSv1.3",
            "ssl_protocols",
            "TLSv1.3",
            "TLSv1.2 TLSv1.3",
        ),
    ] {
        let text = format!("{directive} {value};");
        let with = |value| {
            let pairs = [("nginx_http_include", "a.conf"), (setting, value)];
            report(&pairs, &[("a.conf", &text)], None).losses
        };
        assert_eq!(with(same), [], "{directive}");
        assert!(with(other)[0].description.contains(setting), "{directive}");
    }
}

#[test]
fn settings_are_judged_like_the_lines_of_files() {
    for (setting, value, lost) in [
        ("nginx_admin_deny", "all", Some("")),
        ("nginx_sproxy_deny", "all", Some("")),
        ("nginx_proxy_modsecurity", "on", Some("")),
        ("nginx_proxy_client_max_body_size", "1m", Some("")),
        ("nginx_location_proxy_set_header", "X-User ''", Some("")),
        ("nginx_proxy_gzip", "on; } server { deny all", Some("")),
        ("keyring_enabled", "on", Some("")),
        ("admin_gui_auth", "basic-auth", Some("")),
        ("nginx_admin_allow", "10.0.0.0/8; deny all", Some(":deny")),
        ("nginx_proxy_gzip", "on; deny all", Some(":deny")),
        ("nginx_http_charset", "UTF-8; deny all;", Some(":deny")),
        ("nginx_proxy_gzip", "on; add_header A b", None),
        ("nginx_proxy_proxy_set_header", "X-User ''", None),
        ("nginx_proxy_ssl_verify_client", "off", None),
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
    assert!(found.all_warnings(&accepting)[0].ends_with("deny; this loss is accepted"));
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
