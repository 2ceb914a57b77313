//! What may only happen once does, on all nodes together.

use std::thread;

use serde_json::json;
use support::mcp::{Company, McpUser, link_in};
use support::{Client, Node, oauth2, wait_for};

use super::topology::{Gateway, Topology, WITH_KEY};

fn proxies(gateway: &Gateway) -> Vec<Client> {
    let nodes = gateway.proxies().into_iter();
    nodes.map(|node| node.proxy).collect()
}

/// The results of this many requests at once, which take turns among the clients.
fn at_once<T: Send>(count: usize, to: &[Client], send: impl Fn(&Client) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let (clients, send) = (to.iter().cycle().take(count), &send);
        let threads: Vec<_> = clients.map(|to| scope.spawn(move || send(to))).collect();
        let results = threads.into_iter().map(thread::ScopedJoinHandle::join);
        results.map(|result| result.expect("a response")).collect()
    })
}

pub fn an_approved_call_runs_once_even_in_a_partition(topology: Topology) {
    let gateway = Gateway::start(topology);
    let (admin, proxies) = (gateway.members[0].admin, proxies(&gateway));
    let company = Company::set_up(admin, &proxies);
    let (anna, fred) = (McpUser::new("anna"), McpUser::new("finance-fred"));

    // Of all who decide at once, on pages and in the Admin API, one succeeds.
    let approve = |amount: u32| {
        let link = link_in(&anna.call(&proxies[0], "shop_refund", &json!({"amount": amount})));
        let path = format!("/mcp-approvals/{}", link.rsplit('=').next().expect("an ID"));
        let wait_for_pages = |text: &str| {
            for proxy in &proxies {
                wait_for("the request arrives", || {
                    fred.open(proxy, &link).text().contains(text)
                });
            }
        };
        wait_for_pages("Approve this call?");

        let admins = gateway.admins().into_iter().map(|node| node.admin);
        let deciders: Vec<Client> = admins.chain(proxies.iter().copied()).collect();
        let page = fred.open(&proxies[0], &link);
        let mut statuses = at_once(deciders.len(), &deciders, |to| {
            if proxies.iter().any(|proxy| proxy.address == to.address) {
                return fred.submit(to, &page, &[("status", "approved")]).status;
            }
            to.patch(&path, json!({"status": "approved"})).status
        });
        statuses.retain(|status| *status != 409);
        assert!(matches!(statuses[..], [200 | 303]), "{statuses:?}");
        wait_for_pages("can now run once");
    };
    let repeat = |amount: u32, proxies: &[Client]| {
        let call = |proxy: &Client| anna.call(proxy, "shop_refund", &json!({"amount": amount}));
        let results = at_once(50, proxies, call);
        results.iter().filter(|text| *text == "done").count()
    };

    approve(1);
    assert_eq!((repeat(1, &proxies), company.refunds()), (1, 1));

    approve(2);
    gateway.cut_off_first_member();
    assert_eq!(repeat(2, &proxies[..1]), 0);
    assert_eq!((repeat(2, &proxies), company.refunds()), (1, 2));
}

pub fn a_users_token_is_refreshed_once_and_ends_everywhere(topology: Topology) {
    let gateway = Gateway::start(topology);
    let (admin, proxies) = (gateway.members[0].admin, proxies(&gateway));
    let company = Company::set_up(admin, &proxies);
    let provider = &company.tracker_provider;

    // Users who connect at the same time share one registration.
    let statuses = at_once(proxies.len(), &proxies, |proxy| {
        McpUser::new("bob")
            .press(proxy, "connect", "tracker")
            .status
    });
    assert_eq!(statuses, vec![303; proxies.len()]);
    assert_eq!(provider.state().registrations, 1);

    let anna = McpUser::new("anna");
    provider.state().issues_expired_tokens = true;
    anna.connect(proxies.last().expect("a proxy"), "tracker");
    for proxy in &proxies {
        wait_for("the connection arrives", || {
            let page = anna.open(proxy, "/mcp/oauth/connections");
            page.text().contains("Disconnect")
        });
    }

    let whoami = |proxy: &Client| anna.call(proxy, "tracker_whoami", &json!({}));
    assert_eq!(at_once(50, &proxies, whoami), ["Bearer anna.access2"; 50]);
    assert_eq!(provider.state().refreshes, 1);

    let connections = admin.get("/user-connections").expect(200);
    let id = connections["data"][0]["id"].as_str().expect("an ID");
    admin.delete(&format!("/user-connections/{id}")).expect(204);
    for proxy in &proxies {
        wait_for("the connection ends", || {
            whoami(proxy).contains("must connect")
        });
    }
}

pub fn a_code_is_redeemed_once_even_in_a_partition(topology: Topology) {
    let mut gateway = Gateway::start(topology);
    let trusting = |node: Node| node.restart_with(&[("trusted_ips", "127.0.0.1".to_owned())]);
    for nodes in [&mut gateway.members, &mut gateway.followers] {
        *nodes = std::mem::take(nodes).into_iter().map(trusting).collect();
    }
    gateway.wait_for_all(WITH_KEY, 200);

    let (member, proxies) = (&gateway.members[0], proxies(&gateway));
    let service = json!({"name": "s", "url": gateway.upstream.url()});
    member.admin.add("/services", service);
    let route = json!({"paths": ["/"]});
    member.admin.add("/services/s/routes", route);
    oauth2::add_oauth2(member);

    let [first, second] = [(); 2].map(|()| {
        let form = "response_type=code&client_id=app&provision_key=pk&authenticated_userid=anna";
        let granted = oauth2::post(&member.proxy, "/oauth2/authorize", form).expect(200);
        let uri = granted["redirect_uri"].as_str().expect("a URI");
        let code = uri.rsplit('=').next().expect("a code");
        format!("grant_type=authorization_code&client_id=app&client_secret=secret&code={code}")
    });

    // A node that has this later change also has the codes.
    let last = json!({"paths": ["/last"], "protocols": ["https"]});
    member.admin.add("/routes", last);
    gateway.wait_for_all("/last", 426);

    let redeem = |form: &str, proxies: &[Client]| {
        let post = |proxy: &Client| oauth2::post(proxy, "/oauth2/token", form).status;
        let statuses = at_once(20, proxies, post);
        statuses.iter().filter(|status| **status == 200).count()
    };
    assert_eq!(redeem(&first, &proxies), 1);

    gateway.cut_off_first_member();
    assert_eq!(redeem(&second, &proxies[..1]), 0);
    assert_eq!(redeem(&second, &proxies), 1);
}
