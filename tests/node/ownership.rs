//! Commands that root runs for a node of another user, as with the systemd unit, and nodes
//! whose files belong to another user.
//!
//! These tests need root, because the user namespace of an ordinary user has only one user.

use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use support::{Folder, Node, program, shell, troop};

/// `nobody` on Debian. The user need not exist.
const USER: u32 = 65534;

/// Files and folders that do not belong to [`USER`].
fn foreign(folder: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).expect("a folder").flatten() {
        let metadata = entry.metadata().expect("a file");
        if (metadata.uid(), metadata.gid()) != (USER, USER) {
            found.push(entry.path().display().to_string());
        }
        if metadata.is_dir() {
            found.extend(foreign(&entry.path()));
        }
    }
    found
}

#[test]
#[ignore = "needs root"]
fn files_of_commands_belong_to_the_owner_of_the_prefix() {
    let folder = Folder::create();
    std::fs::set_permissions(&folder, PermissionsExt::from_mode(0o755)).expect("its own folder");
    // only root can read the backup and create the export
    let document = "_format_version: '3.0'\nconsumers:\n- username: anna\n";
    let backup = folder.write("backup.yml", document);
    let ca = folder.path("ca");
    let elsewhere = [("prefix", "/nowhere")];
    assert!(troop(&["cluster", "init", "--dir", &ca], &elsewhere).success);
    let token = troop(&["cluster", "invite", "--dir", &ca], &elsewhere).stdout;
    for (prefix, commands) in [
        (
            "database",
            vec![
                vec!["config", "db_import", &backup],
                vec!["config", "db_export", &folder.path("out.yml")],
            ],
        ),
        ("new-database", vec![vec!["migrations", "bootstrap"]]),
        (
            "cluster",
            vec![
                vec!["prepare"],
                vec![
                    "cluster",
                    "join",
                    token.trim(),
                    "--dir",
                    &folder.path("cluster/cluster"),
                ],
            ],
        ),
    ] {
        let prefix = folder.path(prefix);
        std::fs::create_dir(&prefix).expect("a folder");
        chown(&prefix, Some(USER), Some(USER)).expect("root may do that");
        for command in commands {
            let done = troop(&command, &[("prefix", &prefix)]);
            assert!(done.success, "{command:?}: {}", done.stderr);
            assert_eq!(
                foreign(Path::new(&prefix)),
                Vec::<String>::new(),
                "{command:?}"
            );
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_node_starts_on_a_volume_that_it_can_only_write_through_the_group() {
    let mut node = Node::start(&[]);
    node.admin
        .add("/consumers", serde_json::json!({"username": "anna"}));
    node.kill();

    // Without its capabilities, root is like any other user, but can still reach the program.
    let folder = Folder::create();
    let script = format!(
        "#!/bin/sh\nexec setpriv --bounding-set=-all --inh-caps=-all {} \"$@\"\n",
        program()
    );
    let unprivileged = folder.write("troop", &script);

    // Kubernetes gives the files to the pod's `fsGroup`, and they keep their former owner.
    let prefix = node.prefix_text();
    let prepared = shell(&format!(
        "chown -R {USER}:0 {prefix} && chmod -R g+rwX {prefix} && chmod +x {unprivileged}"
    ));
    assert!(prepared.success, "{}", prepared.stderr);

    let node = node.restart_program(&unprivileged, &[]);
    support::wait_for("the node warns", || {
        node.log().contains("the store belongs to another user")
    });
    node.admin.get("/consumers/anna").expect(200);
    node.admin.delete("/consumers/anna").expect(204);

    let drained = node.run(&["drain"]);
    assert!(drained.success, "{drained:?}");
    let control = node.prefix().join("control").metadata().expect("a folder");
    assert_eq!(control.mode() & 0o777, 0o700);
}
