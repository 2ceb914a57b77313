//! Commands that root runs for a node of another user, as with the systemd unit.

use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use support::{Folder, troop};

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
#[ignore = "needs root, because the user namespace of an ordinary user has only one user"]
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
