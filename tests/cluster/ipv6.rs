//! Clusters on hosts that have IPv6 addresses.

use std::net::TcpStream;

use support::{Folder, Node, run_in_namespaces, shell, troop, wait_for};

use super::replicas::SECRET;
use super::{agree, nodes, ready};

#[test]
#[ignore = "needs namespaces"]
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

#[test]
#[ignore = "needs namespaces"]
fn nodes_can_listen_and_find_each_other_on_ipv4_alone() {
    run_in_namespaces(|| {
        let prepared =
            shell("ip address add fd00::5/64 dev lo nodad && ip address add 10.0.0.5/24 dev lo");
        assert!(prepared.success, "{}", prepared.stderr);

        // The IPv6 seed would make the second node advertise its IPv6 address.
        let settings = [
            (8005, 8002, "10.0.0.5:8005"),
            (8006, 8003, "[fd00::5]:8005, 10.0.0.5:8005"),
        ];
        let cluster = settings.map(|(port, console, seeds)| {
            let node = Node::start(&[
                ("cluster", "on"),
                ("cluster_secret", SECRET),
                ("cluster_listen", &format!("0.0.0.0:{port} ipv4only")),
                ("cluster_seeds", seeds),
                ("admin_gui_listen", &format!("0.0.0.0:{console}")),
            ]);

            // A node with a silent seed can join a cluster, but not found one.
            wait_for("the node is ready", || ready(&node));
            node
        });

        wait_for("the nodes agree", || {
            let all = nodes(&cluster[0]);
            all.len() == 2 && agree(&all)
        });
        let all = nodes(&cluster[0]);
        for address in ["10.0.0.5:8005", "10.0.0.5:8006"] {
            assert!(all.iter().any(|node| node["address"] == address), "{all:?}");
        }

        for port in [8005, 8002] {
            assert!(TcpStream::connect(("10.0.0.5", port)).is_ok(), "{port}");
            assert!(TcpStream::connect(("fd00::5", port)).is_err(), "{port}");
        }
    });
}

#[test]
fn a_wrong_use_of_ipv4only_is_explained() {
    for (setting, value, advice) in [
        (
            "cluster_listen",
            "[::]:8005 ipv4only",
            "needs an IPv4 address",
        ),
        (
            "cluster_listen",
            "0.0.0.0:8005 ipv4only=on",
            "the address is ipv4only",
        ),
        (
            "admin_gui_listen",
            "0.0.0.0:8002 ipv4only",
            "remove ipv4only",
        ),
    ] {
        let check = troop(&["check"], &[(setting, value)]);
        assert!(!check.success && check.stderr.contains(advice), "{check:?}");
    }
}
