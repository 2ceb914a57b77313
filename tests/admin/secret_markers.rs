//! A marker is planted in each secret option of each plugin, and in each reference to a vault. No
//! log, trace, metric, error, diff or response to a viewer has it.
//!
//! The options come from the plugins' schemas, so new ones are covered without a change here.

use std::collections::BTreeSet;

use schema::field::PrivateContent;
use schema::{Field, FieldKind, RecordSchema};
use serde_json::{Value, json};
use support::{Folder, Node, Response, Upstream, wait_for};
use troop_declarative::secrets;
use troop_plugin::registry::PLUGINS;

use crate::access::add_user;
use crate::rows_and_schemas::samples;

const MARKER: &str = "s3cret-marker";

/// These plugins have built-in addresses of other servers, so they get no requests here.
const CALL_PROVIDERS: [&str; 9] = [
    "acme",
    "ai-proxy",
    "ai-proxy-advanced",
    "ai-request-transformer",
    "ai-response-transformer",
    "aws-lambda",
    "azure-functions",
    "loggly",
    "syslog",
];

/// A text in a plugin's configuration.
#[derive(Clone, Default)]
struct Place {
    plugin: &'static str,
    /// The names that lead to it. `0` stands for the first element of a list.
    path: Vec<&'static str>,
    is_secret: bool,
    is_referenceable: bool,
    private: Option<PrivateContent>,
}

impl Place {
    fn all() -> Vec<Self> {
        let mut places = Vec::new();
        for plugin in PLUGINS.iter() {
            let root = Self {
                plugin: plugin.name,
                ..Self::default()
            };
            root.add_record((plugin.config)(), &mut places);
        }
        places
    }

    fn add_record(&self, record: &RecordSchema, places: &mut Vec<Self>) {
        // Of an added header as a record, only the value is secret.
        let is_added = self.private == Some(PrivateContent::AddedValues);
        for field in &record.fields {
            if !(is_added && matches!(field.name, "name" | "remove")) {
                self.add_field(field.name, field, places);
            }
        }
    }

    fn add_field(&self, name: &'static str, field: &Field, places: &mut Vec<Self>) {
        let mut place = self.clone();
        place.path.push(name);
        place.is_secret |= field.encrypted || field.sensitive;
        place.is_referenceable |= field.referenceable;
        place.private = place.private.or(field.private);

        match &field.kind {
            FieldKind::String => places.push(place),
            FieldKind::Record(record) => place.add_record(record, places),
            FieldKind::Array(of) | FieldKind::Set(of) => place.add_field("0", of, places),
            FieldKind::Map { values, .. } => place.add_field("X-Planted", values, places),
            _ => {}
        }
    }

    fn label(&self) -> String {
        format!("{} {}", self.plugin, self.path.join("."))
    }

    fn has_word(&self, words: &[&str]) -> bool {
        let mut parts = self.path.iter().flat_map(|name| name.split('_'));
        parts.any(|part| words.contains(&part))
    }

    /// The form in which this option needs the marker.
    fn form(&self) -> Form {
        let is_named = self.path.contains(&"X-Planted") || self.path.ends_with(&["value"]);
        match self.private {
            Some(PrivateContent::Code) => Form::Code,
            Some(PrivateContent::AddedValues) if !is_named => Form::Pair,
            _ if self.has_word(&["url", "uri", "endpoint", "issuer"]) => Form::Url,
            _ => Form::Text,
        }
    }

    /// The plugin's sample configuration, with this text here. Its servers are all at `url`.
    fn planted(&self, text: &str, url: &str, samples: &[(&str, Value)]) -> Value {
        let mut rows = samples.iter().map(|(_, row)| row);
        let sample = rows.find(|row| row["name"] == self.plugin && row["config"].is_object());
        let mut config = sample.expect("a sample")["config"].clone();
        point_at(&mut config, url);
        if self.plugin == "route-filters" {
            // A filter has only one kind of change, and the sample's is another.
            config = json!({});
        }

        let mut value = &mut config;
        for name in &self.path {
            if *name == "value" && self.private.is_some() {
                value["name"] = "X-Planted".into();
            }
            if *name == "0" && value.get(0).is_none() {
                *value = json!([null]);
            }
            value = if *name == "0" {
                &mut value[0]
            } else {
                &mut value[*name]
            };
        }
        *value = text.into();
        config
    }
}

/// Replaces the addresses of servers in a sample.
fn point_at(value: &mut Value, url: &str) {
    match value {
        Value::String(text) if text.starts_with("http") => url.clone_into(text),
        Value::String(text) if text == "h" || text.ends_with(".test") => *text = "127.0.0.1".into(),
        Value::Array(list) => list.iter_mut().for_each(|item| point_at(item, url)),
        Value::Object(fields) => fields.values_mut().for_each(|item| point_at(item, url)),
        _ => {}
    }
}

#[derive(Clone, Copy, Debug)]
enum Form {
    Text,
    Pair,
    Url,
    Code,
}

impl Form {
    fn text(self, url: &str) -> String {
        match self {
            Self::Text => MARKER.to_owned(),
            Self::Pair => format!("X-Planted:{MARKER}"),
            Self::Url => format!("{url}/{MARKER}"),
            Self::Code => format!("return function(...) local _ = '{MARKER}' return ... end"),
        }
    }

    fn variable(self) -> String {
        format!("PLANTED_{self:?}").to_uppercase()
    }
}

fn assert_unmarked(what: &str, text: &str) {
    let lines = text.lines().filter_map(|line| {
        let at = line.find(MARKER)?;
        Some(&line[line.floor_char_boundary(at.saturating_sub(300))..at])
    });
    let lines: Vec<_> = lines.take(20).collect();
    assert!(
        lines.is_empty(),
        "{what} has the marker after:\n{}",
        lines.join("\n")
    );
}

#[test]
fn each_secret_option_is_hidden() {
    let (samples, url) = (samples(), "http://127.0.0.1:1");
    let plugins = troop_plugin::entities::entity("plugins").expect("an entity");

    for place in Place::all() {
        if !place.is_secret && place.private.is_none() {
            continue;
        }
        let config = place.planted(&place.form().text(url), url, &samples);
        let mut row = json!({"name": place.plugin, "config": config});
        let plugin = PLUGINS.iter().find(|plugin| plugin.name == place.plugin);
        let record = plugin.map(|plugin| (plugin.config)());
        secrets::hide(plugins, record, row.as_object_mut().expect("an object"));
        assert_unmarked(&place.label(), &row.to_string());
    }
}

/// A node with one route for each planted marker, and with everything that records requests.
struct Planted {
    node: Node,
    folder: Folder,
    /// Sends back the headers that it gets.
    upstream: Upstream,
    /// Gets the log records and traces.
    collector: Upstream,
    /// Stands in for all other servers that plugins call, and always fails.
    other_server: Upstream,
    /// The labels of the places. Each has the route whose path is its position.
    labels: Vec<String>,
}

impl Planted {
    fn start() -> Self {
        let upstream = Upstream::respond(|request| {
            let planted = request.header("X-Planted").unwrap_or_default();
            Response::ok("ok").with("X-Planted", planted)
        });
        let other_server = Upstream::respond(|_| Response {
            status: 500,
            ..Response::ok("")
        });

        let folder = Folder::create();
        let access_log = format!("{} all", folder.path("access.log"));
        let format = "all '$request $args $arg_x_planted $http_x_planted $upstream_uri \
            $upstream_http_x_planted $sent_http_x_planted'";
        let settings = [
            ("audit_log", "on"),
            ("log_level", "debug"),
            ("nginx_http_log_format", format),
            ("proxy_access_log", &access_log),
            ("tracing_instrumentations", "all"),
            ("tracing_sampling_rate", "1"),
        ];
        let vault = [Form::Text, Form::Pair, Form::Url]
            .map(|form| (form.variable(), form.text(&other_server.url())));
        let vault = vault.each_ref().map(|(name, value)| (&**name, &**value));
        let node = Node::start_in(folder.path("node").into(), &settings, &vault);

        let service = json!({"name": "shop", "url": upstream.url()});
        node.admin.add("/services", service);
        let planted = Self {
            node,
            folder,
            upstream,
            collector: Upstream::start(""),
            other_server,
            labels: Vec::new(),
        };
        planted.add_next_route();
        planted
    }

    fn add_recorders(&self) {
        let url = self.collector.url();
        for (name, config) in [
            ("file-log", json!({"path": self.folder.path("records.log")})),
            ("http-log", json!({"http_endpoint": format!("{url}/logs")})),
            (
                "opentelemetry",
                json!({"traces_endpoint": format!("{url}/otlp")}),
            ),
            (
                "zipkin",
                json!({"http_endpoint": format!("{url}/zipkin"), "sample_ratio": 1}),
            ),
            (
                "prometheus",
                json!({"status_code_metrics": true, "per_consumer": true}),
            ),
        ] {
            self.node.add_plugin(name, config);
        }
    }

    fn add_next_route(&self) {
        let number = self.labels.len();
        let route = json!({"name": format!("r{number}"), "paths": [format!("/{number}/")]});
        self.node.admin.add("/services/shop/routes", route);
    }

    /// Some options are only valid together with others. These are left out, and their errors must
    /// not have the marker either.
    fn plant(&mut self, label: String, name: &str, config: &Value, enabled: bool) {
        let number = self.labels.len();

        let plugin = json!({"name": name, "config": config, "enabled": enabled});
        let added = self
            .node
            .admin
            .post(&format!("/routes/r{number}/plugins"), plugin);
        if added.status == 201 {
            self.labels.push(label);
            self.add_next_route();
        } else if !config.to_string().contains(MARKER) {
            assert_unmarked(&label, &added.text());
        }
    }

    fn assert_planted(&self, expected: &[&str]) {
        let labels: BTreeSet<_> = self.labels.iter().map(String::as_str).collect();
        for label in expected {
            assert!(labels.contains(label), "{label} is not among {labels:?}");
        }
    }

    fn collected(&self) -> String {
        let requests = self.collector.requests().into_iter();
        let bodies = requests.map(|request| String::from_utf8_lossy(&request.body).into_owned());
        bodies.collect::<Vec<_>>().join("\n")
    }
}

#[test]
#[ignore = "slow"]
fn no_log_trace_or_metric_has_a_secret() {
    let (mut planted, samples) = (Planted::start(), samples());
    let url = planted.other_server.url();
    planted.add_recorders();

    for place in Place::all() {
        // The marker is no name of a server that may be looked up.
        if CALL_PROVIDERS.contains(&place.plugin) || place.has_word(&["host"]) {
            continue;
        }
        let form = place.form();
        if place.is_referenceable {
            let reference = format!("{{vault://env/{}}}", form.variable());
            let config = place.planted(&reference, &url, &samples);
            planted.plant(
                format!("vault in {}", place.label()),
                place.plugin,
                &config,
                true,
            );
        }
        if place.is_secret || place.private.is_some() {
            let config = place.planted(&form.text(&url), &url, &samples);
            planted.plant(place.label(), place.plugin, &config, true);
        }
    }
    let code = "kong.service.request.set_header('X-Planted', \
        kong.vault.get('{vault://env/planted-text}'))";
    planted.plant(
        "Lua".into(),
        "pre-function",
        &json!({"access": [code]}),
        true,
    );
    for call in ["set_header('X-Planted', '", "set_raw_query('planted="] {
        let code = json!({"access": [format!("kong.service.request.{call}{MARKER}')")]});
        planted.plant(call.into(), "pre-function", &code, true);
    }
    let uri = json!({"replace": {"uri": format!("/?planted={MARKER}")}});
    planted.plant("replace.uri".into(), "request-transformer", &uri, true);
    let rename = json!({"rename": {"headers": ["Authorization:X-Original"]}});
    planted.plant("rename".into(), "request-transformer", &rename, true);
    planted.assert_planted(&[
        "vault in request-transformer-advanced add.headers.0",
        "vault in request-transformer-advanced add.querystring.0",
        "vault in oauth2-introspection authorization_value",
        "request-callout upstream.headers.custom.X-Planted",
        "request-transformer add.headers.0",
        "request-callout upstream.query.custom.X-Planted",
        "set_raw_query('planted=",
        "replace.uri",
        "Lua",
        "rename",
    ]);

    let node = &planted.node;
    let authorization = format!("Bearer {MARKER}");
    for number in 0..planted.labels.len() {
        let headers = [("Authorization", authorization.as_str())];
        node.proxy.send("GET", &format!("/{number}/"), &headers, "");
    }
    assert_eq!(node.proxy.get("/last-request").status, 404);
    wait_for("the last request is recorded everywhere", || {
        let requests = planted.collector.requests();
        let has_last = |path: &str| {
            let mut sent = requests.iter().filter(|request| request.path == path);
            sent.any(|request| String::from_utf8_lossy(&request.body).contains("last-request"))
        };
        let files = ["records.log", "access.log"].map(|name| planted.folder.read(name));
        ["/logs", "/otlp", "/zipkin"].into_iter().all(has_last)
            && files.iter().all(|text| text.contains("last-request"))
    });

    // The secrets are only hidden from the logs: the upstream gets them.
    let forwarded = planted.upstream.requests();
    assert!(
        forwarded
            .iter()
            .any(|it| it.header("X-Planted") == Some(MARKER))
    );
    assert!(forwarded.iter().any(|it| it.path.contains(MARKER)));

    let shown = ["/metrics", "/requests?size=1000", "/alerts", "/status"]
        .map(|path| format!("{path} {}", node.admin.get(path).text()));
    let everything = [
        planted.folder.read("records.log"),
        planted.folder.read("access.log"),
        planted.collected(),
        node.log(),
        shown.join("\n"),
    ];
    assert_unmarked("what the node has recorded", &everything.join("\n"));
}

#[test]
fn an_echo_only_has_what_the_client_may_know() {
    let upstream = Upstream::start("");
    let node = Node::with_route_to(&upstream, &[]);
    let added = [format!("planted:{MARKER}")];
    let add = json!({"headers": added, "querystring": added, "body": added});
    node.add_plugin("request-transformer", json!({"add": add}));
    node.add_plugin("request-termination", json!({"echo": true}));

    let headers = [("Content-Type", "application/json"), ("X-Own", "2")];
    let echoed = node
        .proxy
        .send("POST", "/?own=1", &headers, "{}")
        .expect(503);
    assert_unmarked("the echo", &echoed.to_string());
    let query = json!({"own": "1", "planted": "REDACTED"});
    assert_eq!(echoed["request"]["query"], query);
    assert_eq!(echoed["request"]["headers"]["x-own"], "2");
}

#[test]
fn the_names_of_a_team_are_only_hidden_in_the_logs_of_its_routes() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    node.add_plugin("file-log", json!({"path": folder.path("records.log")}));
    for team in ["shop", "billing"] {
        node.admin.add("/rbac/roles", json!({"name": team}));
        let tag = json!({"entity_type": "team_tag", "entity_id": team, "actions": "*"});
        node.admin.add(&format!("/rbac/roles/{team}/entities"), tag);
    }
    for (name, tags, header) in [
        ("cart", &["shop"][..], "X-Order"),
        ("catalog", &["shop"], "apikey"),
        ("invoices", &["billing"], "apikey"),
        ("platform", &[], "X-Staff"),
    ] {
        let route = json!({"name": name, "paths": [format!("/{name}")], "tags": tags});
        node.admin.add("/routes", route);
        let plugin = json!({"name": "key-auth", "config": {"key_names": [header]}});
        node.admin.add(&format!("/routes/{name}/plugins"), plugin);
    }

    let logged = |path: &str| {
        let headers = [("X-Order", "17"), ("X-Staff", MARKER)];
        let response = node.proxy.send("GET", path, &headers, "");
        let id = response.header("X-Kong-Request-Id").expect("an ID");
        let mut record = None;
        wait_for("the request is logged", || {
            let text = std::fs::read_to_string(folder.path("records.log")).unwrap_or_default();
            let line = text.lines().find(|line| line.contains(id));
            record = line.and_then(|line| serde_json::from_str::<Value>(line).ok());
            record.is_some()
        });
        let record = record.expect("a record");
        assert_unmarked(path, &record.to_string());
        record["request"]["headers"]["x-order"].clone()
    };
    for path in ["/cart", "/catalog", "/no-route"] {
        assert_eq!(logged(path), "REDACTED", "{path}");
    }
    for path in ["/invoices", "/platform"] {
        assert_eq!(logged(path), "17", "{path}");
    }

    // The name follows its route to another team.
    let tags = json!({"tags": ["billing"]});
    node.admin.patch("/routes/cart", tags).expect(200);
    assert_eq!(logged("/cart"), "REDACTED");
}

#[test]
#[ignore = "slow"]
fn no_viewer_change_or_diff_has_a_secret() {
    let (mut planted, samples) = (Planted::start(), samples());
    let url = planted.other_server.url();
    for place in Place::all() {
        if place.is_secret || place.private.is_some() {
            let config = place.planted(&place.form().text(&url), &url, &samples);
            let is_transformer = place.plugin.starts_with("request-transformer");
            planted.plant(place.label(), place.plugin, &config, is_transformer);
        }
    }
    planted.assert_planted(&[
        "pre-function access.0",
        "request-transformer add.headers.0",
        "route-filters filters.0.request_headers.set.0.value",
    ]);

    // The diff is for a file with other values. It would show changed code, so that stays.
    let node = &planted.node;
    let dump = node.run(&["config", "dump"]);
    assert!(dump.stdout.contains(MARKER), "{dump:?}");
    let lines = dump.stdout.lines().map(|line| {
        let replacement = if line.contains("local _") {
            MARKER
        } else {
            "other-value"
        };
        line.replace(MARKER, replacement)
    });
    let file = planted
        .folder
        .write("kong.yml", lines.collect::<Vec<_>>().join("\n"));
    let diff = node.run(&["config", "diff", &file]);
    assert!(diff.stdout.contains("config.add.headers"), "{diff:?}");
    assert_unmarked("the diff", &(diff.stdout + &diff.stderr));

    let root = add_user(&node.admin, None, "root", "super-admin");
    let viewer = add_user(&node.admin, Some(&root), "vera", "viewer");
    let get = |path: &str| viewer.send("GET", path, Value::Null);
    let mut paths = Vec::from(
        [
            "/plugins?size=1000",
            "/plugins?size=1000&details=1",
            "/changes?size=1000",
            "/audit/requests?size=1000",
            "/audit/objects?size=1000",
            "/search?q=planted",
        ]
        .map(str::to_owned),
    );
    let changes = get("/changes?size=1000").expect(200);
    let changes = changes["data"].as_array().expect("a list").iter();
    paths.extend(changes.map(|it| format!("/changes/{}", it["id"].as_str().expect("an ID"))));
    paths.extend((0..planted.labels.len()).map(|number| format!("/routes/r{number}/effective")));
    for path in paths {
        assert_unmarked(&path, &get(&path).expect(200).to_string());
    }

    for (number, label) in planted.labels.iter().enumerate() {
        let explained = viewer.send("POST", "/explain", json!({"url": format!("/{number}/")}));
        assert_unmarked(label, &explained.expect(200).to_string());
    }
    assert!(
        get("/plugins?size=1000")
            .text()
            .contains("X-Planted:******")
    );
}
