//! Adding a restriction never admits anybody. Random configurations of ACLs, groups and MCP rules
//! get one restriction after another, and real requests show who is admitted.

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use support::{Node, Response, Upstream};

const SEEDS: u64 = 40;
const RESTRICTIONS_PER_SEED: usize = 6;

const CONSUMERS: [&str; 3] = ["anna", "bob", "eve"];
const GROUPS: [&str; 3] = ["red", "green", "blue"];
/// A group that no list allows, so that joining it can only restrict a client.
const BANNED: &str = "banned";

/// The kinds of things that MCP rules are about, each with its method and its parameter.
const PRIMITIVES: [[&str; 3]; 3] = [
    ["tools", "tools/call", "name"],
    ["prompts", "prompts/get", "name"],
    ["resources", "resources/read", "uri"],
];

/// Stands in for an identity provider.
const PROVIDE_GROUPS: &str = "kong.ctx.shared.authenticated_groups = {}
    for name in (kong.request.get_header('x-groups') or ''):gmatch('%a+') do
      table.insert(kong.ctx.shared.authenticated_groups, name)
    end";

type Names = BTreeSet<&'static str>;

#[derive(Clone, Debug)]
struct Client {
    name: &'static str,
    /// Its ACL groups, its consumer groups, and those from the identity provider.
    groups: [Names; 3],
}

#[derive(Clone, Debug, Default)]
struct AccessList {
    allow: Option<Names>,
    deny: Names,
}

impl AccessList {
    fn to_json(&self) -> Value {
        let deny = Some(&self.deny).filter(|names| !names.is_empty());
        json!({"allow": self.allow, "deny": deny})
    }
}

#[derive(Clone, Debug)]
struct Rules {
    clients: Vec<Client>,
    /// The plugin `acl`, which has only one of the lists. Without either, there is no plugin.
    acl: AccessList,
    includes_consumer_groups: bool,
    prefers_provided_groups: bool,
    /// The consumers and consumer groups that have a `request-termination`.
    blocked: Names,
    /// For each of [`PRIMITIVES`], the default ACL and that of the one that is requested.
    mcp: [[AccessList; 2]; 3],
}

fn pick(names: &[&'static str], rng: &mut SmallRng) -> &'static str {
    names.choose(rng).expect("a name")
}

fn some_of(names: &[&'static str], rng: &mut SmallRng) -> Names {
    let names = names.iter().copied();
    names.filter(|_| rng.random_bool(0.5)).collect()
}

impl Rules {
    fn random(rng: &mut SmallRng) -> Self {
        let clients = CONSUMERS.map(|name| Client {
            name,
            groups: [(); 3].map(|()| some_of(&GROUPS, rng)),
        });
        let callers = [CONSUMERS, GROUPS].concat();
        let mut list = || AccessList {
            allow: rng.random_bool(0.4).then(|| some_of(&callers, rng)),
            deny: Names::new(),
        };
        let mcp = [(); 3].map(|()| [list(), list()]);

        Self {
            clients: clients.into(),
            acl: AccessList::default(),
            includes_consumer_groups: rng.random_bool(0.5),
            prefers_provided_groups: rng.random_bool(0.5),
            blocked: Names::new(),
            mcp,
        }
    }

    fn restrict(&mut self, rng: &mut SmallRng) {
        let group = pick(&[GROUPS[0], GROUPS[1], BANNED], rng);
        let caller = pick(&[CONSUMERS[0], CONSUMERS[1], group], rng);
        let (primitive, level): (usize, usize) = (rng.random_range(0..3), rng.random_range(0..2));

        match (rng.random_range(0..9), &mut self.acl.allow) {
            (0 | 1, None) => self.acl.deny.extend([group]),
            (2, None) if self.acl.deny.is_empty() => self.acl.allow = Some(GROUPS.into()),
            (0..=2, Some(allowed)) if allowed.len() > 1 => allowed.retain(|name| *name != group),
            (3, _) => self.blocked.extend([caller]),
            (4, _) => {
                let client = &mut self.clients[rng.random_range(0..CONSUMERS.len())];
                client.groups[rng.random_range(0..3)].insert(BANNED);
            }
            (5, _) => match &mut self.mcp[primitive][level].allow {
                Some(allowed) => allowed.retain(|name| *name != caller),
                // A first `allow` only restricts in the default. Elsewhere, it is an exception.
                None if level == 0 => self.mcp[primitive][0].allow = Some(some_of(&GROUPS, rng)),
                None => {}
            },
            _ => self.mcp[primitive][level].deny.extend([caller]),
        }
    }

    fn mcp_config(&self) -> Value {
        let mut config = json!({"mode": "passthrough-listener",
            "include_consumer_groups": self.includes_consumer_groups,
            "server": {"session": {"client": {"secrets": ["a secret for the sessions"]}}}});

        let mut defaults = Vec::new();
        for ([scope, _, parameter], [default, own]) in PRIMITIVES.into_iter().zip(&self.mcp) {
            let mut default = default.to_json();
            default["scope"] = scope.into();
            defaults.push(default);
            if own.allow.is_some() || !own.deny.is_empty() {
                config[scope] = json!([{parameter: subject(parameter), "acl": own.to_json()}]);
            }
        }
        config["default_acl"] = defaults.into();
        config
    }

    fn document(&self, upstream: &Upstream) -> Value {
        let mut plugins = vec![
            json!({"name": "pre-function", "config": {"access": [PROVIDE_GROUPS]}}),
            json!({"name": "key-auth"}),
            json!({"name": "ai-mcp-proxy", "route": "mcp", "config": self.mcp_config()}),
            json!({"name": "redirect", "route": "moved", "config": {"location": "http://a.test"}}),
        ];
        if self.acl.allow.is_some() || !self.acl.deny.is_empty() {
            let mut config = self.acl.to_json();
            config["include_consumer_groups"] = self.includes_consumer_groups.into();
            config["always_use_authenticated_groups"] = self.prefers_provided_groups.into();
            plugins.push(json!({"name": "acl", "config": config}));
        }
        for name in &self.blocked {
            let is_consumer = CONSUMERS.contains(name);
            let scope = if is_consumer {
                "consumer"
            } else {
                "consumer_group"
            };
            let config = json!({"status_code": 403});
            plugins.push(json!({"name": "request-termination", scope: name, "config": config}));
        }

        let named = |field: &str, names: &Names| -> Vec<Value> {
            names.iter().map(|name| json!({field: name})).collect()
        };
        let consumers = self.clients.iter().map(|Client { name, groups }| {
            json!({"username": name, "keyauth_credentials": [{"key": name}],
                "acls": named("group", &groups[0]), "groups": named("name", &groups[1])})
        });
        let routes = ["mcp", "moved", "plain"]
            .map(|name| json!({"name": name, "paths": [format!("/{name}")]}));
        json!({
            "_format_version": "3.0",
            "services": [{"name": "s", "url": upstream.url(), "routes": routes}],
            "consumer_groups": named("name", &GROUPS.into_iter().chain([BANNED]).collect()),
            "consumers": consumers.collect::<Vec<_>>(),
            "plugins": plugins,
        })
    }

    /// Whether `acl` or a termination names the client, or one of its groups.
    fn shuts_out(&self, client: &Client) -> bool {
        let mut groups = client.groups.iter().flatten();
        groups.any(|group| self.acl.deny.contains(group))
            || self.blocked.contains(client.name)
            || !self.blocked.is_disjoint(&client.groups[1])
    }

    /// Loads the rules, and returns each client with each kind of request that it may send.
    fn admitted(&self, node: &Node, upstream: &Upstream) -> BTreeSet<(&'static str, &'static str)> {
        node.admin
            .post("/config", self.document(upstream))
            .expect(201);

        let mut requests = vec![
            ("plain", "/plain", String::new()),
            ("redirect", "/moved", String::new()),
        ];
        for [_, method, parameter] in PRIMITIVES {
            let message = json!({"jsonrpc": "2.0", "id": 1, "method": method,
                "params": {parameter: subject(parameter)}});
            requests.push((method, "/mcp", message.to_string()));
        }

        let mut admitted = BTreeSet::new();
        for client in &self.clients {
            let provided: Vec<&str> = client.groups[2].iter().copied().collect();
            let provided = provided.join(",");
            let headers = [
                ("apikey", client.name),
                ("X-Groups", provided.as_str()),
                ("Content-Type", "application/json"),
            ];
            for (kind, path, body) in &requests {
                let status = node.proxy.send("POST", path, &headers, body).status;
                if status != 403 {
                    assert!(matches!(status, 200 | 301), "{kind}: {status}");
                    assert!(!self.shuts_out(client), "{kind} of {client:?}: {self:?}");
                    admitted.insert((client.name, *kind));
                }
            }
        }
        admitted
    }
}

/// The name or URI of what clients ask the MCP server for.
fn subject(parameter: &str) -> &'static str {
    if parameter == "uri" { "notes://a" } else { "a" }
}

#[test]
fn adding_a_restriction_never_admits_anybody() {
    let upstream = Upstream::respond(|_| {
        let result = r#"{"jsonrpc": "2.0", "id": 1, "result": {}}"#;
        Response::ok(result).with("Content-Type", "application/json")
    });
    let node = Node::start(&[("database", "off")]);

    let mut lost_kinds = BTreeSet::new();
    for seed in 0..SEEDS {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let mut rules = Rules::random(rng);
        let mut before = rules.admitted(&node, &upstream);

        for _ in 0..RESTRICTIONS_PER_SEED {
            let former = rules.clone();
            rules.restrict(rng);
            let after = rules.admitted(&node, &upstream);

            let gained: Vec<_> = after.difference(&before).collect();
            assert!(
                gained.is_empty(),
                "seed {seed} admits {gained:?}\nbefore: {former:?}\nafter: {rules:?}"
            );
            lost_kinds.extend(before.difference(&after).map(|(_, kind)| *kind));
            before = after;
        }
    }

    // Otherwise, the property would also hold for a gateway that admits all or nobody.
    assert_eq!(lost_kinds.len(), 2 + PRIMITIVES.len());
}
