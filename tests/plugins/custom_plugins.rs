//! Custom plugins in Lua.

use serde_json::json;
use support::{Node, Response, Upstream, troop, wait_for};
use tempfile::TempDir;

/// Asks another server about the client's token.
const HANDLER: &str = r#"
local http = require "resty.http"
local Tokens = { PRIORITY = 1000, VERSION = "0.1.0" }

function Tokens:access(conf)
  local client = http.new()
  client:set_timeout(conf.timeout)
  local response, problem = client:request_uri(conf.url, {
    method = "POST", body = kong.request.get_header("X-Token"), query = { from = "gateway" },
    headers = { ["X-Route"] = kong.router.get_route().name },
  })
  if not response then
    kong.log.err("cannot check the token: ", problem)
    return kong.response.exit(503)
  elseif response.status ~= 200 then
    return kong.response.exit(401, { message = "invalid token" })
  end
  assert(response.reason == "OK" and response.has_body)
  kong.service.request.set_header("X-User", response.headers["X-User"] .. response.body)
end

return Tokens
"#;

const SCHEMA: &str = r#"
local typedefs = require "kong.db.schema.typedefs"
return {
  name = "tokens",
  fields = {
    { consumer = typedefs.no_consumer },
    { config = {
        type = "record",
        fields = {
          { url = typedefs.url { required = true } },
          { timeout = typedefs.timeout { default = 5000 } },
        },
      } },
  },
}
"#;

/// Sends the status of each response to another server.
const REPORTER: &str = r#"
local Reporter = { PRIORITY = 1, VERSION = "0.1.0" }

function Reporter:log(conf)
  local ok, problem = ngx.timer.at(0, function(premature, status)
    assert(not premature)
    require("resty.http").new():request_uri(conf.url, { method = "POST", body = status })
  end, tostring(kong.response.get_status()))
  assert(ok, problem)
end

return Reporter
"#;

/// A folder for `lua_package_path` with the plugin `tokens`.
fn installed(handler: &str) -> (TempDir, String) {
    let folder = tempfile::tempdir().expect("a folder");
    let files = folder.path().join("kong/plugins/tokens");
    std::fs::create_dir_all(&files).expect("a folder");
    std::fs::write(files.join("handler.lua"), handler).expect("written");
    std::fs::write(files.join("schema.lua"), SCHEMA).expect("written");
    let paths = format!("{}/?.lua;;", folder.path().display());
    (folder, paths)
}

#[test]
fn a_plugin_of_kong_protects_a_service() {
    let (_folder, paths) = installed(HANDLER);
    let issuer = Upstream::respond(|request| match request.text().as_str() {
        "good" => Response::ok("!").with("X-User", "anna"),
        _ => Response {
            status: 403,
            ..Response::default()
        },
    });
    let upstream = Upstream::start("hello");
    let settings = [("plugins", "bundled,tokens"), ("lua_package_path", &paths)];
    let node = Node::with_route_to(&upstream, &settings);
    let root = node.admin.get("/").expect(200);
    let available = &root["plugins"]["available_on_server"]["tokens"];
    assert_eq!(available, &json!({"version": "0.1.0", "priority": 1000}));

    let invalid = json!({"name": "tokens", "config": {"url": "x", "timeout": -1}});
    let errors = node.admin.post("/plugins", invalid).expect(400);
    let expected = json!({"url": "missing host in url",
        "timeout": "value should be between 0 and 2147483646"});
    assert_eq!(errors["fields"]["config"], expected);
    node.add_plugin("tokens", json!({"url": issuer.url()}));

    let good = [("X-Token", "good")];
    let response = node.proxy.send("GET", "/", &good, b"");
    assert_eq!(response.text(), "hello");
    assert_eq!(upstream.requests()[0].header("X-User"), Some("anna!"));
    let asked = &issuer.requests()[0];
    assert!(asked.path.ends_with("?from=gateway"), "{}", asked.path);
    assert_eq!(asked.header("X-Route"), Some("r"));
    let rejected = node.proxy.get("/").expect(401);
    assert_eq!(rejected, json!({"message": "invalid token"}));
    assert_eq!(upstream.count(), 1);

    // a node without the plugin doesn't open the service
    let node = node.restart_with(&[("plugins", "bundled".to_owned())]);
    assert_eq!(node.proxy.send("GET", "/", &good, b"").status, 503);
    assert_eq!(upstream.count(), 1);
    wait_for("the log says why", || {
        node.log().contains("this node doesn't have the plugin")
    });
}

#[test]
fn stored_configurations_follow_a_changed_schema() {
    let (folder, paths) = installed(
        "return { PRIORITY = 1, VERSION = '1.0.0', access = function(_, conf) \
            return kong.response.exit(200, conf.inner.text .. tostring(conf.url)) end }",
    );
    let upstream = Upstream::start("hello");
    let settings = [("plugins", "bundled,tokens"), ("lua_package_path", &paths)];
    let node = Node::with_route_to(&upstream, &settings);
    let plugin = node.add_plugin("tokens", json!({"url": "http://issuer.test"}));
    let path = format!("/plugins/{}", plugin["id"].as_str().expect("an ID"));
    let schema = folder.path().join("kong/plugins/tokens/schema.lua");
    let changed = SCHEMA.replace(
        "url = typedefs.url { required = true }",
        "inner = { type = 'record', fields = { { text = { type = 'string', default = 'a' } } } }",
    );
    std::fs::write(&schema, &changed).expect("written");
    let node = node.restart_with(&[]);
    assert_eq!(node.proxy.get("/").text(), "anil");
    let adjusted = json!({"inner": {"text": "a"}, "timeout": 5000});
    assert_eq!(node.admin.get(&path).expect(200)["config"], adjusted);
    let file = folder.path().join("export.yml").display().to_string();
    let export = troop(
        &["config", "db_export", &file, "-p", node.prefix_text()],
        &[],
    );
    assert!(export.success, "{}", export.stderr);
    let exported = std::fs::read_to_string(&file).expect("an export");
    assert!(!exported.contains("issuer.test"), "{exported}");
    wait_for("the log names the field", || {
        node.log().contains("a stored field is ignored")
    });

    // reading doesn't change the row
    std::fs::write(&schema, SCHEMA).expect("written");
    let node = node.restart_with(&[]);
    assert_eq!(node.admin.get(&path).expect(200), plugin);

    std::fs::write(&schema, &changed).expect("written");
    let node = node.restart_with(&[]);
    let patched = node.admin.patch(&path, json!({"enabled": false}));
    assert_eq!(patched.expect(200)["config"], adjusted);
}

#[test]
fn files_can_configure_it() {
    let (folder, paths) = installed(HANDLER);
    let settings = [("plugins", "bundled,tokens"), ("lua_package_path", &*paths)];
    let node = Node::start(&settings);
    let file = folder.path().join("kong.yml").display().to_string();
    let document = "_format_version: '3.0'\nplugins:\n- name: tokens\n  config: {url: \
        'http://issuer.test'}\n";
    std::fs::write(&file, document).expect("written");
    // the node knows where the plugin is
    let sync = troop(&["config", "sync", &file, "-p", node.prefix_text()], &[]);
    assert!(sync.success, "{}", sync.stderr);
    let plugins = node.admin.get("/plugins").expect(200);
    assert_eq!(plugins["data"][0]["name"], "tokens");
    // another machine gets the schema from the node, with its defaults
    let address = format!("http://{}", node.admin);
    let remote = ["config", "diff", &file, "--address", &address];
    let same = troop(&[&remote[..], &["--non-zero-exit-code"]].concat(), &[]);
    assert!(same.success, "{}{}", same.stdout, same.stderr);
    std::fs::write(&file, document.replace("issuer", "other")).expect("written");
    let sync = troop(&["config", "sync", &file, "--address", &address], &[]);
    assert!(sync.success, "{}{}", sync.stdout, sync.stderr);
    let plugins = node.admin.get("/plugins").expect(200);
    assert_eq!(plugins["data"][0]["config"]["url"], "http://other.test");
    assert!(troop(&remote, &settings).success);
    let lint = troop(&["config", "lint", &file], &settings);
    assert!(lint.success, "{}{}", lint.stdout, lint.stderr);
}

#[test]
fn timers_run_after_the_request() {
    let (_folder, paths) = installed(REPORTER);
    let (receiver, upstream) = (Upstream::start(""), Upstream::start("hello"));
    let settings = [("plugins", "bundled,tokens"), ("lua_package_path", &paths)];
    let node = Node::with_route_to(&upstream, &settings);
    node.add_plugin("tokens", json!({"url": receiver.url()}));
    assert_eq!(node.proxy.get("/").status, 200);
    wait_for("the status arrives", || receiver.count() == 1);
    assert_eq!(receiver.requests()[0].text(), "200");
}

#[test]
fn check_names_the_line_of_a_mistake() {
    let (folder, paths) = installed("local x\nreturn x.y");
    let prefix = folder.path().join("prefix").display().to_string();
    let settings = [
        ("plugins", "bundled,tokens"),
        ("lua_package_path", paths.as_str()),
        ("prefix", &prefix),
    ];
    let checked = troop(&["check"], &settings);
    assert!(!checked.success, "{}", checked.stdout);
    let error = "kong/plugins/tokens/handler.lua:2: attempt to index local 'x' (a nil value)";
    assert!(
        checked.stderr.contains("plugins: cannot load 'tokens': ")
            && checked.stderr.contains(error),
        "{}",
        checked.stderr
    );
}

#[test]
fn a_plugin_with_the_name_of_an_included_one_is_used_or_reported() {
    let folder = tempfile::tempdir().expect("a folder");
    let handler = "return { PRIORITY = 900, VERSION = '1.0.0',
        access = function() return kong.response.exit(503, 'our own') end }";
    for name in ["circuit-breaker", "cors", "canary"] {
        let files = folder.path().join("kong/plugins").join(name);
        let fields = "{ { config = { type = 'record', fields = {} } } }";
        let schema = format!("return {{ name = '{name}', fields = {fields} }}");
        std::fs::create_dir_all(&files).expect("a folder");
        std::fs::write(files.join("handler.lua"), handler).expect("written");
        std::fs::write(files.join("schema.lua"), schema).expect("written");
    }
    let paths = format!("{}/?.lua", folder.path().display());
    let unused = [
        "cors/handler",
        "cors/schema",
        "canary/handler",
        "canary/schema",
    ];
    let losses =
        unused.map(|file| format!("lua:{}/kong/plugins/{file}.lua", folder.path().display()));
    let settings = [
        ("plugins", "bundled,circuit-breaker,cors"),
        ("lua_package_path", &paths),
        ("accept_losses", &losses.join(",")),
    ];
    let node = Node::with_route_to(&Upstream::start("hello"), &settings);
    node.add_plugin("cors", json!({}));
    assert_eq!(node.proxy.get("/").text(), "hello");
    node.add_plugin("circuit-breaker", json!({}));
    assert_eq!(node.proxy.get("/").text(), "our own");
    for line in [
        "a custom plugin replaces the included one",
        "'cors' instead of this file (to use yours, give it another name)",
        "'canary' instead of this file (to use yours, add its name to the setting plugins)",
    ] {
        wait_for(line, || node.log().contains(line));
    }
}
