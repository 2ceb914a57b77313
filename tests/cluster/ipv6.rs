//! Clusters on hosts that only have IPv6 addresses.

use support::{Folder, Node, run_in_namespaces, shell, wait_for};

use super::replicas::SECRET;
use super::{agree, nodes};

#[test]
fn nodes_that_listen_on_all_addresses_find_each_other_over_ipv6() {
    run_in_namespaces(|| {
        let folder = Folder::create();
        let hosts = folder.write("hosts", "fd00::5 nodes.test\n");
        let prepared = shell(&format!(
            "ip address add fd00::5/64 dev lo nodad && mount --bind {hosts} /etc/hosts"
        ));
        assert!(prepared.success, "{}", prepared.stderr);

        // One node finds its address, and the other gets it as the Helm chart writes it.
        let cluster =
            [("0.0.0.0:8005", ""), ("0.0.0.0:8006", "fd00::5:8006")].map(|(listen, advertise)| {
                Node::start(&[
                    ("cluster", "on"),
                    ("cluster_secret", SECRET),
                    ("cluster_listen", listen),
                    ("cluster_advertise", advertise),
                    ("cluster_seeds", "nodes.test:8005, nodes.test:8006"),
                    ("cluster_seeds_complete", "on"),
                ])
            });

        wait_for("the nodes agree", || {
            let all = nodes(&cluster[0]);
            all.len() == 2 && agree(&all)
        });
        let all = nodes(&cluster[0]);
        for address in ["[fd00::5]:8005", "[fd00::5]:8006"] {
            assert!(all.iter().any(|node| node["address"] == address), "{all:?}");
        }
    });
}
