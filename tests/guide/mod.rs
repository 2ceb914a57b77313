//! Runs the commands of the guide in a network namespace.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use support::{Folder, Node, in_namespaces, output, program, troop};
use troop_plugin::registry::PLUGINS;

#[test]
#[ignore = "needs curl, namespaces, openssl, postgres, prometheus, python, redis"]
fn the_commands_of_the_guide_work() {
    let directory = tempfile::tempdir().expect("a directory");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/guide/guide.sh");
    let done = output(
        in_namespaces("bash")
            .arg(script)
            .arg(program())
            .arg(directory.path()),
    );
    let text = done.stdout;
    let log = std::fs::read_to_string(directory.path().join("troop.log")).unwrap_or_default();
    assert!(
        done.success && text.contains("all of the guide's commands work"),
        "{text}\n{}\n--- log ---\n{log}",
        done.stderr
    );
}

/// The ID of the CA certificate in examples.
const EXAMPLE_AUTHORITY: &str = "2f1c4b0e-7a3d-4c59-9d6e-0b8a5f3e1c27";

/// The commands of the first block, and the text after it.
fn block(text: &str) -> Option<(&str, &str)> {
    text.split_once("```sh\n")?.1.split_once("```")
}

/// Three nodes with TLS between them and a protected Admin API, and a first request.
#[test]
#[ignore = "needs curl, namespaces"]
fn the_cluster_commands_of_the_readme_work() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let readme = std::fs::read_to_string(root.join("README.md")).expect("a file");
    let (_, section) = readme.split_once("## Run a cluster").expect("a section");
    let (start, rest) = block(section).expect("the script");
    assert!(start.contains("config/cluster/start.sh"), "{start}");
    let (commands, _) = block(rest).expect("its commands");
    let script = format!(
        "set -e
        ip link set lo up
        TROOP='{}' '{}/config/cluster/start.sh' > log 2>&1 &
        until grep -q 'The cluster is ready' log; do kill -0 $!; sleep 0.1; done
        [ $(curl -sS -o /dev/null -w '%{{http_code}}' localhost:8101/services) = 401 ]
        curl() {{ command curl -sS --fail-with-body \"$@\"; }}
        {commands}",
        program(),
        root.display()
    );
    let directory = tempfile::tempdir().expect("a directory");
    let mut command = in_namespaces("bash");
    command.args(["-c", &script]).current_dir(directory.path());
    command.env("HOME", directory.path());
    let done = output(&mut command);
    let log = std::fs::read_to_string(directory.path().join("log")).unwrap_or_default();
    assert!(done.success, "{}{}\n{log}", done.stdout, done.stderr);
}

#[test]
#[ignore = "needs curl"]
fn the_examples_of_each_plugin_work_after_the_quick_start() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let readme = std::fs::read_to_string(root.join("README.md")).expect("a file");
    let (_, second) = readme
        .split_once("In a second terminal")
        .expect("a quick start");
    let quick_start = block(second).expect("its commands").0;
    let mut failed = Vec::new();
    for plugin in PLUGINS.iter() {
        let node = Node::start(&[]);
        // A failed call of the Admin API ends the script. Requests through the proxy may be
        // rejected.
        let mut script = format!(
            "set -e\ncurl() {{ case \"$*\" in *{0}*) command curl -sS --fail-with-body \"$@\";; \
                esac }}\n",
            node.admin
        );
        script.push_str(quick_start);
        let page = std::fs::read_to_string(root.join(format!("docs/plugins/{}.md", plugin.name)))
            .expect("a page");
        let mut rest = page.as_str();
        while let Some((commands, after)) = block(rest) {
            script.push_str(commands);
            rest = after;
        }
        let script = script
            .replace("localhost:8001", &node.admin.to_string())
            .replace("/var/log/", &format!("{}/", node.prefix().display()));
        // some examples need certificates
        let certificates = root.join("tests/conformance/tls");
        let mut command = Command::new("bash");
        let done = output(command.args(["-c", &script]).current_dir(certificates));
        if !done.success {
            failed.push(format!("{}: {}", plugin.name, done.stdout));
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

/// A YAML example as a whole file, with the services, routes and consumers that it refers to.
fn complete(example: &str) -> String {
    let mut file = format!("_format_version: '3.0'\n{example}");
    for (field, list, rest) in [
        ("service: ", "services:", "name: NAME, host: example.test"),
        ("route: ", "routes:", "name: NAME, paths: [/NAME]"),
        ("consumer: ", "consumers:", "username: NAME"),
    ] {
        let lines = example.lines();
        let lines = lines.map(|line| line.trim_start_matches([' ', '-']));
        let names: BTreeSet<&str> = lines.filter_map(|line| line.strip_prefix(field)).collect();
        if !names.is_empty() && !example.contains(list) {
            file.push_str(&format!("{list}\n"));
            for name in names {
                file.push_str(&format!("- {{{}}}\n", rest.replace("NAME", name)));
            }
        }
    }
    if example.contains(EXAMPLE_AUTHORITY) {
        let certificate = serde_json::Value::from(include_str!("../conformance/tls/ca.crt"));
        file.push_str(&format!(
            "ca_certificates:\n- {{id: {EXAMPLE_AUTHORITY}, cert: {certificate}}}\n"
        ));
    }
    file
}

#[test]
fn each_plugin_has_valid_yaml_examples() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let folder = Folder::create();
    let mut failed = Vec::new();
    for plugin in PLUGINS.iter() {
        let page = std::fs::read_to_string(root.join(format!("docs/plugins/{}.md", plugin.name)))
            .expect("a page");
        assert!(page.contains("```yaml\n"), "{} has none", plugin.name);
        for rest in page.split("```yaml\n").skip(1) {
            let (example, _) = rest.split_once("```").expect("the end of the example");
            let file = folder.write("example.yml", complete(example));
            // also creates the plugins
            let done = troop(&["config", "lint", &file], &[]);
            if !done.success {
                failed.push(format!("{}: {}{}", plugin.name, done.stdout, done.stderr));
            }
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

mod long {
    #[test]
    #[ignore = "takes minutes, needs all-tools, namespaces"]
    fn the_guide_and_the_cluster_of_the_readme_work_on_actix_web() {
        let tests = [
            "the_commands_of_the_guide_work",
            "the_cluster_commands_of_the_readme_work",
        ];
        support::run_on_actix_web(&tests);
    }
}
