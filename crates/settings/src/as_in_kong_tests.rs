//! Settings that are unusual, but with which Kong starts.

use std::time::Duration;

use crate::value::{SettingValue, Size, TimeSpan};
use crate::{Settings, Sources};

fn accepted(pairs: &[(&str, &str)]) -> Settings {
    Settings::from_pairs(pairs).expect("valid settings")
}

#[test]
fn off_can_have_capitals_and_quotes() {
    for text in ["OFF", "False", "\"off\"", "'false'"] {
        assert_eq!(bool::read("pg_ssl", text), Ok(false), "{text}");
    }
}

/// Kong reads these as off, which is the opposite of what they say.
#[test]
fn other_spellings_of_on_are_rejected() {
    for text in ["ON", "True", "\"on\"", "1"] {
        assert!(bool::read("pg_ssl_verify", text).is_err(), "{text}");
    }
}

#[test]
fn sizes_and_times_are_written_as_for_nginx() {
    assert_eq!(Size::read("size", "\"10m\""), Ok(Size(10 << 20)));
    for (text, seconds) in [
        ("'75s'", 75),
        ("1m30s", 90),
        ("1h30", 3630),
        ("1w", 604_800),
    ] {
        let expected = TimeSpan(Duration::from_secs(seconds));
        assert_eq!(TimeSpan::read("time", text), Ok(expected), "{text}");
    }
    for text in ["", "s", "1.5s", "1x", "75s 60s", "99999999999999999d"] {
        assert!(TimeSpan::read("time", text).is_err(), "{text}");
    }
}

#[test]
fn off_disables_the_listeners_after_it() {
    let settings = accepted(&[("admin_listen", "off, 127.0.0.1:8444 ssl")]);
    assert!(settings.admin_listen.is_empty());
}

#[test]
fn a_listener_can_have_a_host_name() {
    // With capitals, the name is looked up in the hosts file like any other.
    let settings = accepted(&[("admin_listen", "LocalHost:9001 ssl")]);
    let listen = &settings.admin_listen[0];
    assert_eq!(listen.address.to_string(), "127.0.0.1:9001");
    assert!(listen.ssl);

    assert!(Settings::from_pairs(&[("admin_listen", "0.0.0:9001")]).is_err());
}

#[test]
fn certificates_are_only_read_where_tls_is_used() {
    for (certificate, user, without_tls, with_tls) in [
        ("ssl_cert", "proxy_listen", "[::1]:1", "[::1]:1 ssl"),
        ("ssl_cert", "stream_listen", "[::1]:1", "[::1]:1 ssl"),
        ("admin_ssl_cert", "admin_listen", "[::1]:1", "[::1]:1 ssl"),
        ("admin_ssl_cert", "admin_gui_listen", "off", "[::1]:1 ssl"),
        ("status_ssl_cert", "status_listen", "[::1]:1", "[::1]:1 ssl"),
        ("client_ssl_cert", "client_ssl", "off", "on"),
    ] {
        let is_valid = |value| {
            let settings = Settings::from_pairs(&[
                ("proxy_listen", "off"),
                ("admin_listen", "off"),
                ("admin_gui_listen", "off"),
                (certificate, "/nowhere/x.crt"),
                (user, value),
            ]);
            settings.is_ok()
        };
        assert!(is_valid(without_tls), "{user}");
        assert!(!is_valid(with_tls), "{user}");
    }
}

#[test]
fn lines_that_name_no_setting_are_a_warning_without_their_text() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let text = "log_level = warn\nhunter2\nplugins:\n- key: aHVudGVyMg==\n= 5\n";
    std::fs::write(file.path(), text).expect("written");

    let sources = Sources {
        file: Some(file.path().into()),
        ..Sources::default()
    };
    let settings = Settings::load(&sources).expect("valid settings");

    let path = file.path().display();
    let expected = format!("{path}:2 (and 3 more) has no effect: expected `name = value`");
    assert_eq!(settings.warnings(), [expected]);
    assert_eq!(settings.log_level.as_str(), "warn");
}

#[test]
fn a_gui_url_without_a_scheme_is_a_warning() {
    let warnings = accepted(&[("admin_gui_url", "localhost:8002")]).warnings();
    assert!(warnings.concat().contains("begin it with http://"));
}

#[test]
fn an_error_template_needs_no_request_id() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let path = file.path().to_str().expect("a readable path");
    for (template, is_valid) in [("Sorry", true), ("%s", true), ("%s %s %s", false)] {
        std::fs::write(path, template).expect("written");
        let settings = Settings::from_pairs(&[("error_template_plain", path)]);
        assert_eq!(settings.is_ok(), is_valid, "{template}");
    }
}
