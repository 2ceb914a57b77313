//! What upstreams get of a client's own `X-Forwarded-For`.

use support::{Node, Upstream};

#[test]
fn as_with_ingress_nginx_only_trusted_proxies_can_name_other_clients() {
    let as_nginx = ("ingress_nginx_annotations", "on");
    for (settings, is_kept) in [
        (&[][..], true),
        (&[as_nginx], false),
        (&[as_nginx, ("trusted_ips", "127.0.0.1")], true),
    ] {
        let upstream = Upstream::start("hello");
        let node = Node::with_route_to(&upstream, settings);
        let claimed = [("X-Forwarded-For", "192.0.2.1")];
        assert_eq!(node.proxy.send("GET", "/", &claimed, "").status, 200);

        let expected = if is_kept {
            "192.0.2.1, 127.0.0.1"
        } else {
            "127.0.0.1"
        };
        assert_eq!(
            upstream.requests()[0].header("x-forwarded-for"),
            Some(expected)
        );

        let checked = node.run_with(&["check"], settings);
        assert_eq!(
            checked.stdout.contains("[replaced-forwarded-for]"),
            !is_kept
        );
    }
}
