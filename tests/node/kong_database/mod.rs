//! Databases with all tables that Kong's migrations create. This file tests the conversion of their
//! rows and `troop migrate-from-kong`.

mod following;
mod going_back;
mod long;
mod restored;
mod switchover;
mod takeover;

use serde_json::json;
use support::{
    Folder, Node, Output, PostgresServer, Upstream, certificates, curl, troop, wait_for,
};

const EXPRESSIONS: (&str, &str) = ("router_flavor", "expressions");
/// What `rows.sql` has that Troop can't carry over.
const ACCEPTED: (&str, &str) = ("accept_losses", "workspace:other,table:filter_chains");
/// A token of "issuer", signed with "secret".
const JWT: &str =
    "eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJpc3N1ZXIifQ.WGhmZgrq5LpJqgQE-wQ_oIys1_hRPi1Krvf5eT1kDwA";
/// The headers of a request that is signed with "secret".
const SIGNED: [(&str, &str); 2] = [
    ("Date", "Fri, 02 Jan 2026 03:04:05 GMT"),
    (
        "Authorization",
        "hmac username=\"anna\", algorithm=\"hmac-sha256\", headers=\"date\", \
            signature=\"JVNu8gxWBBQaBveIt4V2x2yAZ200ZfRVc+eQcX0ctmk=\"",
    ),
];

/// A database that Kong has used, and the service that its configuration leads to.
struct UsedByKong {
    server: PostgresServer,
    upstream: Upstream,
    folder: Folder,
}

impl UsedByKong {
    fn create() -> Self {
        let (server, folder) = (PostgresServer::start(), Folder::create());
        let upstream = Upstream::start("hello");
        certificates::create(folder.path("").as_ref(), "localhost");
        let url = upstream.url();
        let (_, port) = url.trim_end_matches('/').rsplit_once(':').expect("a port");
        let rows = include_str!("rows.sql")
            .replace("<AUTHORITY>", &folder.read("ca.pem"))
            .replace("<CERTIFICATE>", &folder.read("server.pem"))
            .replace("<KEY>", &folder.read("server.key"))
            .replace("<PORT>", port);
        server.query(include_str!("tables.sql"));
        server.query(&rows);
        Self {
            server,
            upstream,
            folder,
        }
    }

    /// The same without anything that Troop would lose, or that needs a setting.
    fn without_losses() -> Self {
        let kong = Self::create();
        kong.server.query(
            "DELETE FROM filter_chains; DELETE FROM services WHERE ws_id <> ws(); \
             DELETE FROM routes WHERE name = 'expression'",
        );
        kong
    }

    fn copy(&self, options: &[&str], settings: &[(&str, &str)]) -> Output {
        let prefix = self.folder.path("prefix");
        let arguments = [&["migrate-from-kong", "-p", &prefix][..], options].concat();
        troop(&arguments, &[&[ACCEPTED][..], settings].concat())
    }

    /// Calls `work` with the settings of a node that uses Kong's database.
    fn with_settings<T>(&self, more: &[(&str, &str)], work: impl Fn(&[(&str, &str)]) -> T) -> T {
        let owned = self.server.settings();
        let settings = owned.iter().map(|(name, value)| (*name, value.as_str()));
        work(&Vec::from_iter(settings.chain(more.iter().copied())))
    }

    /// Runs a command with those settings.
    fn run(&self, command: &[&str], more: &[(&str, &str)]) -> Output {
        let prefix = self.folder.path("prefix");
        let more = [more, &[("prefix", prefix.as_str())]].concat();
        self.with_settings(&more, |settings| troop(command, settings))
    }

    /// Starts a node with those settings, and runs no other command before.
    fn start(&self, more: &[(&str, &str)]) -> Node {
        self.with_settings(more, Node::start)
    }

    /// A node whose database was taken over by `migrations bootstrap`.
    fn node(&self, more: &[(&str, &str)]) -> Node {
        let node = self.server.node(&[&[ACCEPTED][..], more].concat());
        assert_eq!(node.proxy.get("/open").status, 200);
        node
    }

    /// A digest of everything in Kong's tables.
    fn dump(&self) -> String {
        self.server.query(
            "SELECT relname, md5(query_to_xml(format('SELECT xmin, * FROM %I', relname), \
             true, false, '')::text) FROM pg_stat_user_tables \
             WHERE relname !~ '^troop_' ORDER BY 1",
        )
    }

    fn has_tables_of_troop(&self) -> bool {
        let tables = "SELECT count(*) FROM pg_tables WHERE tablename ~ '^troop_'";
        self.server.query(tables) != "0"
    }

    /// Runs statements, and waits until a node has followed them.
    fn change(&self, node: &Node, sql: &str) {
        let mark = self.server.query(&format!(
            "{sql}; INSERT INTO consumers (id, custom_id, ws_id) \
             VALUES (gen_random_uuid(), gen_random_uuid(), ws()) RETURNING id"
        ));
        wait_for("the node has followed Kong", || {
            node.admin.is_ok(&format!("/consumers/{mark}"))
        });
    }
}

/// The statement that adds a route with the path `/NAME` to the service `pooled`.
fn add_route(name: &str) -> String {
    format!(
        "INSERT INTO routes SELECT id('{name}'), now(), now(), replace('{name}', '/', '-'), \
         id('pooled'), '{{http}}', NULL, NULL, '{{/{name}}}', NULL, NULL, NULL, 0, true, false, \
         NULL, 426, NULL, 'v0', ws(), true, true"
    )
}

/// The statement that adds a plugin to a route.
fn add_plugin(name: &str, route: &str, config: &str) -> String {
    format!(
        "INSERT INTO plugins (id, name, route_id, config, enabled, ws_id) VALUES \
         (id('{name} of {route}'), '{name}', id('{route}'), '{config}', true, ws())"
    )
}

/// The statement that gives the consumer anna an API key.
fn add_key(key: &str) -> String {
    format!(
        "INSERT INTO keyauth_credentials (id, consumer_id, key, ws_id) \
         VALUES (id('{key}'), id('anna'), '{key}', ws())"
    )
}

fn status_with_key(node: &Node, key: &str) -> u16 {
    node.proxy.get(&format!("/key-auth?apikey={key}")).status
}

#[test]
#[ignore = "needs curl, postgres"]
fn requests_are_proxied_with_the_copied_configuration() {
    let kong = UsedByKong::create();
    let node = kong.node(&[EXPRESSIONS]);
    let request = &kong.upstream.requests()[0];
    let host = request.header("Host").expect("a host");
    assert!(host.starts_with("pool.test:"), "{host}");
    assert_eq!(request.header("X-Added"), Some("yes"));
    assert_eq!(node.proxy.get("/old").header("X-Old"), Some("yes"));
    for (path, status) in [("/lists", 200), ("/expression", 200), ("/serviceless", 418)] {
        assert_eq!(node.proxy.get(path).status, status, "{path}");
    }
    let headers = [("Host", "x.a.test"), ("X-Version", "2")];
    assert_eq!(node.proxy.send("GET", "/users/1", &headers, "").status, 200);
    let service = node.admin.get("/services/pooled").expect(200);
    assert_eq!(service["created_at"], 1_767_323_045);
    assert_eq!(service["tags"], json!(["a", "b"]));

    let url = format!("https://localhost:{}/open", node.tls.port());
    let certificate = kong.folder.path("server.pem");
    let verified = curl(&["--no-insecure", "--cacert", &certificate, &url]);
    assert_eq!(verified.stdout, "hello");
}

#[test]
#[ignore = "needs curl, postgres"]
fn copied_credentials_and_tokens_are_accepted() {
    let kong = UsedByKong::create();
    let node = kong.node(&[EXPRESSIONS]);
    for (path, status) in [
        ("/key-auth?apikey=permanent", 200),
        ("/key-auth?apikey=temporary", 200),
        ("/key-auth?apikey=expired", 401),
        ("/oauth2?access_token=token", 200),
        ("/oauth2?access_token=fresh", 200),
        ("/oauth2?access_token=stale", 401),
        (&format!("/jwt?jwt={JWT}"), 200),
        ("/basic-auth", 401),
        ("/hmac-auth", 401),
    ] {
        assert_eq!(node.proxy.get(path).status, status, "{path}");
    }
    let signed = node.proxy.send("GET", "/hmac-auth", &SIGNED, "");
    assert_eq!(signed.status, 200);
    // the consumer's plugin, which has a secret from the vault
    assert_eq!(signed.header("X-RateLimit-Limit-Hour"), Some("1000"));
    let url = format!("https://{}", node.tls);
    let basic = curl(&["--user", "anna:password", &format!("{url}/basic-auth")]);
    assert_eq!(basic.stdout, "hello");
    for grant in [
        "client_credentials",
        "authorization_code&code=code",
        "refresh_token&refresh_token=renew",
    ] {
        let form = format!("client_id=client&client_secret=client-secret&grant_type={grant}");
        let issued = curl(&["--data", &form, &format!("{url}/oauth2/oauth2/token")]);
        assert!(issued.stdout.contains("\"access_token\""), "{issued:?}");
    }
    let temporary = node.admin.get("/key-auths/temporary").expect(200);
    let ttl = temporary["ttl"].as_u64().expect("seconds");
    assert!((3000..=3601).contains(&ttl), "{ttl}");
}

#[test]
#[ignore = "needs postgres"]
fn each_table_is_copied_or_reported() {
    let kong = UsedByKong::create();
    let address = kong.server.address("kong");
    let shown = kong.copy(&[&address, "--dry-run"], &[EXPRESSIONS]);
    assert!(shown.success, "{}", shown.stderr);
    let counts = "acls: 1, acme_storage: 1, basicauth_credentials: 1, ca_certificates: 1, \
        certificates: 1, consumers: 2, hmacauth_credentials: 1, jwt_secrets: 1, key_sets: 1, \
        keyauth_credentials: 2, keys: 2, oauth2_authorization_codes: 1, oauth2_credentials: 2, \
        oauth2_tokens: 3, plugins: 11, routes: 13, services: 4, sessions: 1, snis: 2, targets: 2, \
        upstreams: 2, vaults: 1";
    let (listed, rest) = shown.stdout.split_once("\nIf you come").expect("notices");
    assert_eq!(listed.replace('\n', ", "), counts);
    assert!(rest.contains("[token-times]"), "{rest}");
    assert!(rest.ends_with("the configuration is valid; nothing was copied\n"));
    let left_out = shown.stderr.lines();
    let left_out = left_out.filter_map(|line| line.strip_prefix("left out: "));
    let expected = [
        "filter_chains: 1 rows",
        "services: 1 rows of other workspaces",
        "2 counters of rate limits, whose quotas begin anew",
    ];
    assert_eq!(left_out.collect::<Vec<_>>(), expected);

    let file = kong.folder.path("kong.yml");
    let saved = kong.copy(&[&address, "--output", &file], &[EXPRESSIONS]);
    assert!(saved.stderr.contains("left out: sessions"), "{saved:?}");
    let text = kong.folder.read("kong.yml");
    assert!(text.contains("permanent") && !text.contains("expired"));
}

#[test]
#[ignore = "needs postgres"]
fn nothing_is_copied_if_a_setting_of_a_plugin_would_be_lost() {
    let kong = UsedByKong::create();
    kong.server
        .query("UPDATE plugins SET config = config || '{\"novelty\": 1}' WHERE name = 'acl'");
    let address = kong.server.address("kong");
    let shown = kong.copy(&[&address, "--dry-run"], &[EXPRESSIONS]);
    assert!(!shown.success && shown.stderr.contains("config.novelty: unknown field"));
}

#[test]
#[ignore = "needs postgres"]
fn paths_of_kong_2_stay_regular_expressions() {
    let kong = UsedByKong::create();
    kong.server.query(
        "DELETE FROM routes WHERE name = 'expression'; \
         ALTER TABLE routes DROP expression, DROP priority; \
         UPDATE routes SET paths = ARRAY['/users/[0-9]+$'] WHERE name = 'regex'",
    );
    let node = kong.node(&[]);
    let headers = [("Host", "x.a.test"), ("X-Version", "2")];
    assert_eq!(node.proxy.send("GET", "/users/1", &headers, "").status, 200);
}

#[test]
#[ignore = "needs postgres"]
fn members_of_consumer_groups_are_copied() {
    let kong = UsedByKong::create();
    kong.server.query(
        "CREATE TABLE consumer_groups (id uuid, name text, ws_id uuid); \
         CREATE TABLE consumer_group_consumers (consumer_group_id uuid, consumer_id uuid); \
         INSERT INTO consumer_groups VALUES (id('a'), 'a', ws()), (id('b'), 'b', id('other')); \
         INSERT INTO consumer_group_consumers \
         VALUES (id('a'), id('anna')), (id('a'), id('old')), (id('b'), id('stranger'))",
    );
    let address = kong.server.address("kong");
    let shown = kong.copy(&[&address, "--dry-run"], &[EXPRESSIONS]);
    assert!(shown.success, "{}", shown.stderr);
    assert!(shown.stdout.contains("consumer_group_consumers: 2\n"));

    kong.server
        .query("ALTER TABLE consumer_group_consumers DROP consumer_id");
    let failed = kong.copy(&[&address, "--dry-run"], &[EXPRESSIONS]);
    assert!(failed.stderr.contains("does not exist"), "{failed:?}");
}

/// In Danish, "aa" comes after "z", so IDs sort differently as text.
#[test]
#[ignore = "needs postgres"]
fn no_rows_are_lost_between_pages_with_another_collation() {
    let (server, folder) = (PostgresServer::start(), Folder::create());
    server.query(
        "CREATE DATABASE danish TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C' \
         LOCALE_PROVIDER icu ICU_LOCALE 'da'",
    );
    server.run("danish", include_str!("tables.sql"));
    server.run(
        "danish",
        "INSERT INTO workspaces (id, name) VALUES (gen_random_uuid(), 'default'); \
         INSERT INTO consumers (id, username) \
         SELECT gen_random_uuid(), 'user-' || n FROM generate_series(1, 10100) AS n",
    );
    let more = [("pg_database", "danish"), ("pg_timeout", "30000")];
    let (owned, prefix) = (server.settings(), folder.path("prefix"));
    let settings = owned.iter().map(|(name, value)| (*name, value.as_str()));
    let settings: Vec<_> = settings.chain(more).collect();
    let done = troop(&["migrations", "bootstrap", "-p", &prefix], &settings);
    assert!(done.success, "{}", done.stderr);
    let node = Node::start(&settings);
    let consumers = node.admin.get("/consumers?total=1&size=1").expect(200);
    assert_eq!(consumers["total"], 10_100);
}

#[test]
#[ignore = "needs postgres"]
fn workspaces_are_only_left_out_or_merged_on_request() {
    let kong = UsedByKong::create();
    kong.server
        .query("UPDATE services SET name = 'foreign' WHERE ws_id <> ws()");
    let address = kong.server.address("kong");
    let bootstrap = ["migrations", "bootstrap", "-p", &kong.folder.path("prefix")];
    assert!(troop(&bootstrap, &[]).success);
    let copy = |workspace: &str, accepted: &str| {
        let settings = [EXPRESSIONS, ("accept_losses", accepted)];
        kong.copy(&[&address, "--workspace", workspace], &settings)
    };

    let refused = copy("default", "workspace:another");
    let advice = "add workspace:other to accept_losses";
    assert!(
        !refused.success && refused.stderr.contains(advice),
        "{refused:?}"
    );
    assert!(copy("default", "workspace:other").success);

    let refused = copy("other", "workspace:other,workspace:default");
    let advice = "add merge:default to accept_losses";
    assert!(
        !refused.success && refused.stderr.contains(advice),
        "{refused:?}"
    );
    let merged = copy("other", "merge:default");
    assert!(merged.success, "{merged:?}");
}

#[test]
#[ignore = "needs postgres"]
fn options_and_tables_of_kong_2_are_converted() {
    let kong = UsedByKong::without_losses();
    let code = r#"{"functions": ["kong.response.exit(403)"], "access": []}"#;
    let no_code = r#"{"functions": [], "access": ["return"]}"#;
    let log = r#"{"http_endpoint": "http://127.0.0.1:1", "headers": {"a": ["1", "2"], "b": []}}"#;
    kong.server.query(
        &[
            "ALTER TABLE routes DROP expression, DROP priority",
            "UPDATE routes SET paths = '{/users}' WHERE name = 'regex'",
            "ALTER TABLE sm_vaults RENAME TO vaults_beta",
            "ALTER TABLE targets DROP cache_key",
            "INSERT INTO targets SELECT id('earlier'), at(), upstream_id, target, 0, NULL, ws() \
         FROM targets WHERE weight > 0",
            &add_plugin("pre-function", "lists", code),
            &add_plugin("post-function", "open", no_code),
            &add_plugin("http-log", "stream", log),
        ]
        .join(";"),
    );

    let shown = kong.copy(&[&kong.server.address("kong"), "--dry-run"], &[]);
    assert!(shown.success, "{}", shown.stderr);
    let node = kong.node(&[]);
    assert_eq!(node.proxy.get("/lists").status, 403);
    assert!(node.admin.is_ok("/vaults/secrets"));
    let plugins = node.admin.get("/routes/stream/plugins").expect(200);
    assert_eq!(
        plugins["data"][0]["config"]["headers"],
        json!({"a": "1, 2"})
    );
}

#[test]
#[ignore = "needs postgres"]
fn a_second_copy_counts_what_kong_has_deleted() {
    let kong = UsedByKong::create();
    let address = kong.server.address("kong");
    let bootstrap = ["migrations", "bootstrap", "-p", &kong.folder.path("prefix")];
    assert!(troop(&bootstrap, &[]).success);
    let first = kong.copy(&[&address], &[EXPRESSIONS]);
    assert!(first.success, "{first:?}");
    assert!(!first.stderr.contains("keeps them"), "{first:?}");
    kong.server.query("DELETE FROM routes WHERE name = 'regex'");
    for options in [&[&*address, "--dry-run"][..], &[&*address][..]] {
        let again = kong.copy(options, &[EXPRESSIONS]);
        let warning = "keeps them (routes: 1";
        assert!(again.success && again.stderr.contains(warning), "{again:?}");
    }
}

#[test]
#[ignore = "needs postgres"]
fn a_second_copy_is_refused_if_a_credential_may_have_been_revoked_on_either_side() {
    // A key that only Kong has looks like one that was revoked in Troop.
    for change in [
        "DELETE FROM keyauth_credentials",
        "UPDATE keyauth_credentials SET key = 'rotated' WHERE key = 'permanent'",
        &add_key("later"),
    ] {
        let kong = UsedByKong::create();
        let address = kong.server.address("kong");
        let bootstrap = ["migrations", "bootstrap", "-p", &kong.folder.path("prefix")];
        assert!(troop(&bootstrap, &[]).success);
        let first = kong.copy(&[&address], &[EXPRESSIONS]);
        assert!(first.success, "{first:?}");

        kong.server.query(change);
        let again = kong.copy(&[&address], &[EXPRESSIONS]);
        let is_explained = again.stderr.contains("from Kong's (keyauth_credentials)");
        assert!(!again.success && is_explained, "{change}: {again:?}");
    }
}

#[test]
#[ignore = "needs postgres"]
fn a_table_that_the_user_may_not_read_is_an_error() {
    let kong = UsedByKong::create();
    kong.server.query(
        "CREATE ROLE reader LOGIN PASSWORD 'reader'; \
         GRANT SELECT ON ALL TABLES IN SCHEMA public TO reader; REVOKE SELECT ON acls FROM reader",
    );
    let address = kong.server.address("kong");
    let (_, place) = address.rsplit_once('@').expect("a user");
    let address = format!("postgres://reader:reader@{place}");
    let shown = kong.copy(&[&address, "--dry-run"], &[EXPRESSIONS]);
    assert!(!shown.success, "{}", shown.stdout);
    let denied = "permission denied for table acls";
    assert!(shown.stderr.contains(denied), "{}", shown.stderr);
}
