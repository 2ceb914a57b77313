//! Scenarios whose responses were recorded from Kong 3.10, replayed against Troop.
//!
//! `conformance.py` sends the requests. Each folder has scenarios, Kong's responses in
//! `golden.json`, and Troop's deliberate differences from them in `differences.json`, whose format
//! `recordings.py` describes. A scenario fails if a program that it needs is missing.

use std::path::Path;
use std::process::Command;

use support::{Node, free_ports, output, run_in_namespaces, shell};

/// Replays the scenarios of a folder. Panics if a response differs.
fn check(folder: &str, settings: &[(&str, &str)], options: &[&str]) {
    let node = Node::start(settings);
    let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/conformance");
    // in order, since the golden files contain entities sorted by address
    let mut ports = free_ports::<11>().map(|address| address.port());
    ports.sort_unstable();
    let ports = ports.map(|port| port.to_string());
    let mut python = Command::new("python3");
    python
        .arg("conformance.py")
        .arg("check")
        .arg("--scenarios")
        .arg(folder)
        .current_dir(&here);
    python
        .arg("--admin")
        .arg(format!("http://{}", node.admin))
        .arg("--proxy")
        .arg(format!("http://{}", node.proxy));
    // changes are in effect when the Admin API responds
    python
        .arg("--settle")
        .arg("0")
        .arg("--ports")
        .arg(ports[..3].join(","))
        .arg("--wire-ports")
        .arg(ports[3..7].join(","));
    python.arg("--redis-ports").arg(ports[7..10].join(","));
    python.arg("--ldap-ports").arg(&ports[10]);
    let tls = format!("https://{}", node.tls);
    python.args(
        options
            .iter()
            .map(|o| {
                if *o == "--tls" {
                    vec!["--tls", tls.as_str()]
                } else {
                    vec![*o]
                }
            })
            .collect::<Vec<_>>()
            .concat(),
    );
    let done = output(python.env("PYTHONDONTWRITEBYTECODE", "1"));
    assert!(done.success, "{folder}:\n{}\n{}", done.stdout, done.stderr);
}

#[test]
#[ignore = "needs python"]
fn recordings_are_unedited_and_differences_are_documented() {
    let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/conformance");
    let mut python = Command::new("python3");
    python
        .args(["-B", "-m", "unittest", "test_recordings"])
        .current_dir(here);

    let done = output(&mut python);
    assert!(done.success, "{}", done.stderr);
}

#[test]
#[ignore = "needs python"]
fn core() {
    check("core", &[], &[]);
}

#[test]
#[ignore = "needs openssl, python, slapd"]
fn auth() {
    check("auth", &[], &["--only", "^(?!.*redis|pdk)"]);
}

/// With one worker, as each has its own Lua variables.
#[test]
#[ignore = "needs python"]
fn lua() {
    let settings = [("nginx_worker_processes", "1")];
    check("auth", &settings, &["--only", "^pdk"]);
}

/// Behind a proxy that terminates TLS.
#[test]
#[ignore = "needs python"]
fn trusted() {
    check("trusted", &[("trusted_ips", "127.0.0.1")], &[]);
}

/// In a separate test, since they wait for the next minute.
#[test]
#[ignore = "needs python, redis"]
fn limits_in_redis() {
    check("auth", &[], &["--only", "redis"]);
}

#[test]
#[ignore = "needs curl, python"]
fn wire() {
    check("wire", &[], &["--tls"]);
}

#[test]
#[ignore = "needs python"]
fn expressions() {
    check(
        "expressions",
        &[("router_flavor", "expressions")],
        &["--tls"],
    );
}

#[test]
#[ignore = "needs python"]
fn dbless() {
    check("dbless", &[("database", "off")], &["--dbless"]);
}

/// The settings with which logs, metrics and traces were recorded.
const OBSERVE: &[(&str, &str)] = &[
    // With one worker, logs are in the order of the requests.
    ("nginx_worker_processes", "1"),
    ("tracing_instrumentations", "all"),
    ("tracing_sampling_rate", "1"),
];

#[test]
#[ignore = "needs python"]
fn observe() {
    check("observe", OBSERVE, &["--only", "^(?!syslog)"]);
}

/// The scenario creates the socket `/dev/log`. The machine's own belongs to root and is usually in
/// use, so this test gets its own `/dev`.
#[test]
#[ignore = "needs namespaces, python"]
fn syslog() {
    run_in_namespaces(|| {
        let replaced = shell(
            "set -e
            mkdir /run/dev
            for device in null urandom; do
                touch /run/dev/$device
                mount --bind /dev/$device /run/dev/$device
            done
            mount --rbind /run/dev /dev",
        );
        assert!(replaced.success, "{}", replaced.stderr);

        check("observe", OBSERVE, &["--only", "^syslog"]);
    });
}
