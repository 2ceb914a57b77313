//! `troop restart` in another shell than `troop start`.

use std::process::Command;

use serde_json::json;
use support::{Folder, Node, PostgresServer, Process, free_ports, program, troop, wait_for};

/// Restarts a node with these settings in the environment of the command, which becomes the new
/// gateway. Returns what it has printed once it has started.
fn restarted(node: &Node, settings: &[(&str, &str)]) -> (Process, String) {
    let path = node.prefix().with_extension("restart");
    let log = std::fs::File::create(&path).expect("a file");
    let mut command = Command::new(program());
    command
        .args(["restart", "-p"])
        .arg(node.prefix().file_name().expect("a name"))
        .current_dir(node.prefix().parent().expect("a folder"))
        .env_clear();
    for (name, value) in settings {
        command.env(format!("TROOP_{}", name.to_uppercase()), value);
    }
    let restarted = command
        .stdout(log.try_clone().expect("a second handle"))
        .stderr(log)
        .spawn()
        .expect("the program runs");
    let restarted = Process(restarted);
    let mut output = String::new();
    wait_for("the gateway is restarted", || {
        output = std::fs::read_to_string(&path).expect("a file");
        output.contains("Troop started")
    });
    (restarted, output)
}

/// Tries to restart a node, which must continue to run for this reason.
fn not_restarted(node: &Node, settings: &[(&str, &str)], why: &str) {
    let done = node.run_with(&["restart"], settings);
    let said = done.stderr;
    assert!(
        !done.success && said.contains("was not restarted and continues to run"),
        "{said}"
    );
    assert!(said.contains(why), "{said}");
    assert_eq!(node.status.get("/status/ready").status, 200);
}

/// Otherwise the gateway would move to the default ports.
#[test]
fn a_restart_keeps_the_environment_of_the_running_node() {
    let mut node = Node::start(&[("headers", "off")]);
    let (_restarted, output) = restarted(&node, &[("headers", "server_tokens")]);
    assert!(
        output.contains("kept from the running gateway") && output.contains("proxy_listen"),
        "{output}"
    );
    let response = node.proxy.get("/");
    assert!(
        response.header("server").is_some(),
        "the settings of the shell take precedence: {response:?}"
    );
    assert_eq!(node.exit_code(), Some(0));
}

#[test]
fn a_restart_keeps_the_reloaded_file_and_the_working_directory() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let conf = folder.write("new.conf", "headers = off\n");
    assert!(node.run(&["reload", "-c", &conf]).success);
    let (process, output) = restarted(&node, &[]);
    assert!(output.contains(&format!("-c {conf}")), "{output}");
    let directory = std::fs::read_link(format!("/proc/{}/cwd", process.0.id()));
    assert_eq!(directory.ok(), std::env::current_dir().ok());
}

#[test]
fn a_node_is_not_restarted_without_the_key_of_its_store() {
    let (old, new) = ("o".repeat(32), "n".repeat(32));
    let [listen] = free_ports();
    let listen = listen.to_string();
    let clustered = [
        ("cluster", "on"),
        ("cluster_insecure", "on"),
        ("cluster_listen", &*listen),
    ];
    for settings in [&[][..], &clustered] {
        let mut node = Node::start(&[settings, &[("encryption_keys", &old)]].concat());
        wait_for("the node is ready", || node.status.is_ok("/status/ready"));
        node.admin.add("/consumers", json!({"username": "anna"}));
        let missing = "add it to encryption_keys";
        not_restarted(&node, &[("encryption_keys", &new)], missing);
        let wrong = [("prefix", node.prefix_text()), ("encryption_keys", &new)];
        let wrong = [settings, &wrong].concat();
        let check = troop(&["check"], &wrong);
        let said = check.stderr;
        assert!(!check.success && said.contains(missing), "{said}");

        // the store of a stopped node is checked too, and not changed
        node.kill();
        let store = || std::fs::read(node.prefix().join("data/troop.redb")).expect("a store");
        let before = store();
        for (key, is_valid) in [(&new, false), (&old, true)] {
            let given = [("prefix", node.prefix_text()), ("encryption_keys", key)];
            let check = troop(&["check"], &[settings, &given].concat());
            assert_eq!(check.success, is_valid, "{}", check.stderr);
            assert_eq!(check.stderr.contains(missing), !is_valid);
        }
        assert!(before == store());
    }
}

#[test]
#[ignore = "needs postgres"]
fn a_node_is_only_restarted_if_it_will_have_a_configuration() {
    let mut server = PostgresServer::start();
    let settings = server.settings();
    let settings: Vec<_> = settings
        .iter()
        .map(|(name, value)| (*name, value.as_str()))
        .collect();
    let embedded = Node::start(&[]);
    not_restarted(&embedded, &settings, "Database needs bootstrapping");
    let mut node = server.node(&[]);
    server.kill();
    not_restarted(&embedded, &settings, "cannot use PostgreSQL at");
    // this one has a copy
    let (_restarted, _) = restarted(&node, &[]);
    assert_eq!(node.exit_code(), Some(0));
    assert_eq!(node.status.get("/status/ready").status, 200);
}
