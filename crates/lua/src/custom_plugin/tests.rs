use schema::{EntityType, ValidationContext};
use troop_http::Body;
use troop_model::PluginRow;
use troop_plugin::Instance;
use troop_plugin::testing::{chunks, env, exchange, message as text, run, values};

use super::*;
use crate::native;

const SCHEMA: &str = r#"
local typedefs = require "kong.db.schema.typedefs"
return {
  name = "mine",
  fields = {
    { consumer = typedefs.no_consumer },
    { protocols = typedefs.protocols_http },
    { config = {
        type = "record",
        fields = {
          { header = typedefs.header_name { required = true, default = "X-Mine" } },
          { ttl = { type = "integer", default = 600, required = true, gt = 0 } },
          { mode = { type = "string", one_of = { "a", "b" } } },
          { name = { type = "string", match = "^%l+$", len_max = 5 } },
          { even = { type = "integer", custom_validator = function(n)
              return n % 2 == 0, "must be even"
            end } },
          { list = { type = "array", default = {}, elements = { type = "string" } } },
          { inner = { type = "record", fields = { { a = { type = "string", default = "x" } } } } },
          { unset = { type = "record", required = false, fields = {
              { b = { type = "string", default = "x" } },
            } } },
        },
        entity_checks = {
          { conditional = { if_field = "mode", if_match = { eq = "a" },
              then_field = "name", then_match = { required = true } } },
        },
      } },
  },
  entity_checks = {
    { custom_entity_check = { field_sources = { "config" }, fn = function(row)
        return row.config.name ~= "no", "not this name"
      end } },
  },
}"#;
const EMPTY_SCHEMA: &str = "return { fields = { { config = { type = 'record', fields = {} } } } }";
const HANDLER: &str = "return { PRIORITY = 5, VERSION = '1.2.3-1', access = function() end }";

/// Loads a plugin with these files.
fn loaded(name: &str, files: &[(&str, &str)]) -> Result<&'static Descriptor, String> {
    let folder = tempfile::tempdir().expect("a folder");
    let own = folder.path().join("kong/plugins").join(name);
    std::fs::create_dir_all(&own).expect("a folder");
    for (file, text) in files {
        std::fs::write(own.join(file), text).expect("written");
    }
    let paths = format!("{}/?.lua", folder.path().display());
    let plugin = load(name, &paths).expect("there are files")?;
    Ok(Box::leak(Box::new(plugin)))
}

fn instance(name: &str, files: &[(&str, &str)], config: Value) -> Instance {
    let plugin = loaded(name, files).unwrap_or_else(|error| panic!("{error}"));
    let instance = plugin.instance(config, &env());
    instance.unwrap_or_else(|violations| panic!("{violations}"))
}

/// The stored configuration, or what is wrong with it.
fn validated(plugin: &'static Descriptor, config: Value) -> Result<Value, Value> {
    let context = ValidationContext {
        find_subschema: &|_, _| Some(plugin.subschema()),
        ..ValidationContext::bare()
    };
    let Value::Object(row) = json!({"name": plugin.name, "config": config}) else {
        unreachable!("a row is an object")
    };
    match schema::validate::insert(PluginRow::entity(), row, &context) {
        Ok(mut row) => Ok(row.remove("config").unwrap_or_default()),
        Err(violations) => Err(Value::Object(violations.0)),
    }
}

#[test]
fn schemas_are_those_of_kong() {
    let plugin = loaded("mine", &[("handler.lua", HANDLER), ("schema.lua", SCHEMA)]);
    let plugin = plugin.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!((plugin.priority, plugin.version), (5, Some("1.2.3")));
    assert!(plugin.phases.has(Phases::ACCESS) && !plugin.phases.has(Phases::LOG));
    assert!(plugin.scopes.route && !plugin.scopes.consumer);
    assert_eq!(
        validated(plugin, json!({})),
        Ok(
            json!({"header": "X-Mine", "ttl": 600, "mode": null, "name": null, "even": null,
            "list": [], "inner": {"a": "x"}, "unset": null})
        )
    );
    for (config, errors) in [
        (
            json!({"ttl": 0, "mode": "c", "name": "A", "even": 3, "header": "a b", "x": 1}),
            json!({"config": {
                "ttl": "value must be greater than 0", "mode": "expected one of: a, b",
                "name": "invalid value: A", "even": "must be even", "x": "unknown field",
                "header": "bad header name 'a b', allowed characters are A-Z, a-z, 0-9, '_', and \
                    '-'",
            }}),
        ),
        (
            json!({"mode": "a"}),
            json!({"config": {"name": "required field missing", "@entity": [
                "failed conditional validation given value of field 'mode'"]}}),
        ),
        (json!({"name": "no"}), json!({"@entity": ["not this name"]})),
    ] {
        assert_eq!(validated(plugin, config), Err(errors));
    }
    let described = schema::describe::subschema(
        &plugin.subschema(),
        "mine",
        &schema::ValidationContext::bare(),
        schema::describe::SchemaFormat::Kong,
    );
    let fields = described["fields"].as_array().expect("a list");
    let config = &fields.last().expect("config")["config"];
    assert_eq!(
        config["fields"][1],
        json!({"ttl": {"type": "integer", "default": 600, "required": true, "gt": 0}})
    );
}

#[test]
fn rules_have_the_messages_of_kong() {
    // attributes of the field `f`, a value, and the error in it
    for (at, (attributes, value, error)) in [
        (
            "type = 'string', not_match = 'x'",
            json!("axb"),
            "invalid value: axb",
        ),
        (
            "type = 'string', match_none = { { pattern = 'x', err = 'no x' } }",
            json!("x"),
            "no x",
        ),
        (
            "type = 'string', match_any = { patterns = { '^a', '^b' }, err = 'a or b' }",
            json!("c"),
            "a or b",
        ),
        (
            "type = 'string', is_regex = true",
            json!("("),
            "not a valid regex: (",
        ),
        (
            "type = 'string', starts_with = '/'",
            json!("x"),
            "should start with: /",
        ),
        ("type = 'integer', ne = 5", json!(5), "value must not be 5"),
        (
            "type = 'string', len_min = 3, err = 'too short'",
            json!("x"),
            "too short",
        ),
        (
            "type = 'array', elements = { type = 'string' }, contains = 'a'",
            json!(["b"]),
            "expected to contain: a",
        ),
        (
            "type = 'map', keys = { type = 'string' }, values = { type = 'integer' }",
            json!({"a": "x"}),
            "expected an integer",
        ),
        (
            "typedef = 'port', between = { 1, 9 }",
            json!(80),
            "value should be between 1 and 9",
        ),
        (
            "typedef = 'host', custom_validator = function(v) return v == 'a b', 'own' end",
            json!("c"),
            "own",
        ),
        (
            "type = 'boolean', eq = false",
            json!(true),
            "value must be false",
        ),
        (
            "type = 'boolean', ne = false",
            json!(false),
            "value must not be false",
        ),
        (
            "typedef = 'headers', keys = { typedef = 'header_name', \
             match_none = { { pattern = '^Host$', err = 'not Host' } } }",
            json!({"Host": ["a"]}),
            "not Host",
        ),
        (
            "typedef = 'headers', values = { type = 'integer' }",
            json!({"a": "x"}),
            "expected an integer",
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let schema = format!(
            "return {{ fields = {{ {{ config = {{ type = 'record', fields = {{ \
             {{ f = {{ {attributes} }} }} }} }} }} }} }}"
        );
        let files = [("handler.lua", HANDLER), ("schema.lua", &*schema)];
        let plugin = loaded(&format!("rule{at}"), &files);
        let plugin = plugin.unwrap_or_else(|error| panic!("{attributes}: {error}"));
        let errors = validated(plugin, json!({ "f": value }));
        let expected = json!({"config": {"f": error}});
        assert_eq!(errors, Err(expected), "{attributes}");
    }
}

#[test]
fn false_is_a_value_and_parts_of_typedefs_can_be_replaced() {
    let schema = r#"
        local typedefs = require "kong.db.schema.typedefs"
        return { fields = { { config = {
          type = "record",
          fields = {
            { open = { type = "boolean", default = false } },
            { methods = typedefs.methods { elements = { type = "integer" } } },
            { queue = typedefs.queue { fields = { { size = { type = "integer" } } } } },
          },
          entity_checks = {
            { conditional = { if_field = "open", if_match = { eq = false },
                then_field = "methods", then_match = { required = true } } },
          },
        } } } }"#;
    let plugin = loaded("parts", &[("handler.lua", HANDLER), ("schema.lua", schema)]);
    let plugin = plugin.unwrap_or_else(|error| panic!("{error}"));
    assert!(validated(plugin, json!({"open": true})).is_ok());
    assert!(validated(plugin, json!({})).is_err());
    assert_eq!(
        validated(plugin, json!({"methods": [1], "queue": {"size": 2}})),
        Ok(json!({"open": false, "methods": [1], "queue": {"size": 2}}))
    );
}

#[test]
fn config_can_have_a_validator_and_exclusive_sets() {
    let schema = r#"
        local number = { type = "integer" }
        return { fields = { { config = {
          type = "record",
          fields = { { a = number }, { b = number }, { c = number } },
          custom_validator = function(config) return config.a ~= 0, "not zero" end,
          entity_checks = { { mutually_exclusive_sets = { set1 = { "a", "b" }, set2 = { "c" } } } },
        } } } }"#;
    let plugin = loaded("sets", &[("handler.lua", HANDLER), ("schema.lua", schema)]);
    let plugin = plugin.unwrap_or_else(|error| panic!("{error}"));
    assert!(validated(plugin, json!({"a": 1, "b": 1})).is_ok());
    assert_eq!(
        validated(plugin, json!({"a": 0})),
        Err(json!({"@entity": ["not zero"]}))
    );
    assert_eq!(
        validated(plugin, json!({"a": 1, "c": 1})),
        Err(json!({"config": {"@entity": ["these sets are mutually exclusive: ('a'), ('c')"]}}))
    );
}

#[test]
fn handlers_run_with_their_configuration() {
    let handler = r#"
        local own = require "kong.plugins.phases.own"
        local starts = 0
        local Mine = { PRIORITY = 5, VERSION = "1.0.0" }
        function Mine:init_worker()
          starts = starts + 1
        end
        function Mine:access(conf)
          assert(self == Mine and conf.none == nil and #conf.__plugin_id == 36)
          kong.service.request.set_header("X-Name", own.greet(conf.name) .. starts)
          kong.response.set_header("X-Early", "1")
          if kong.request.get_path() == "/no" then
            return kong.response.exit(403, { message = "no" })
          end
        end
        function Mine:header_filter(conf)
          kong.response.set_header("X-Late", conf.name)
        end
        return Mine"#;
    let files = [
        ("handler.lua", handler),
        ("schema.lua", EMPTY_SCHEMA),
        (
            "own.lua",
            "return { greet = function(name) return 'hello ' .. name end }",
        ),
    ];
    let instance = instance("phases", &files, json!({"name": "anna", "none": null}));
    for _ in 0..2 {
        let mut x = exchange("GET", "/", &[]);
        assert!(run(instance.access(&mut x)).is_ok());
        assert_eq!(values(&x.request.headers, "x-name"), ["hello anna1"]);
        instance.header_filter(&mut x);
        assert_eq!(values(&x.response.headers, "x-early"), ["1"]);
        assert_eq!(values(&x.response.headers, "x-late"), ["anna"]);
    }
    let reply = run(instance.access(&mut exchange("GET", "/no", &[]))).unwrap_err();
    assert_eq!((reply.status, text(&reply)), (403, r#"{"message":"no"}"#));
}

#[test]
fn whole_responses_can_be_changed() {
    let handler = r#"
        local Mine = { PRIORITY = 5, VERSION = "1.0.0" }
        function Mine:response()
          local body = kong.service.response.get_raw_body()
          kong.response.set_header("X-Length", #body)
          if body == "secret" then
            return kong.response.exit(404, "hidden")
          end
        end
        return Mine"#;
    let files = [("handler.lua", handler), ("schema.lua", EMPTY_SCHEMA)];
    let instance = instance("responses", &files, json!({}));
    for (body, status, sent) in [("open", 200, "open"), ("secret", 404, "hidden")] {
        let mut x = exchange("GET", "/", &[]);
        x.response.status = 200;
        x.response.headers.append("X-Old", "1");
        x.response.body = Body::from(Bytes::from(body));
        assert!(run(instance.response(&mut x)).is_ok());
        assert_eq!(x.response.status, status);
        assert_eq!(values(&x.response.headers, "x-old"), ["1"]);
        let length = body.len().to_string();
        assert_eq!(values(&x.response.headers, "x-length"), [length]);
        assert!(matches!(&x.response.body, Body::Bytes(found) if found == sent));
    }
}

#[test]
fn the_response_phase_sees_the_requests_body() {
    let handler = "return { PRIORITY = 5, VERSION = '1', response = function() \
        kong.response.set_header('X-Asked', kong.request.get_raw_body()) end }";
    let files = [("handler.lua", handler), ("schema.lua", EMPTY_SCHEMA)];
    let instance = instance("asked", &files, json!({}));
    assert!(instance.phases.has(Phases::ACCESS));
    let mut x = exchange("POST", "/", &[]);
    x.request.body = chunks(&["a", "b"]);
    assert!(run(instance.access(&mut x)).is_ok());
    // the upstream gets it
    x.request.body = Body::Empty;
    assert!(run(instance.response(&mut x)).is_ok());
    assert_eq!(values(&x.response.headers, "x-asked"), ["ab"]);
}

#[test]
fn a_failing_handler_rejects_the_request() {
    for (name, handler) in [
        (
            "raises",
            "access = function() local x = nil; return x.y end",
        ),
        (
            "starts",
            "init_worker = function() error('x') end, access = function() end",
        ),
    ] {
        let handler = format!("return {{ PRIORITY = 1, VERSION = '1', {handler} }}");
        let files = [("handler.lua", &*handler), ("schema.lua", EMPTY_SCHEMA)];
        let instance = instance(name, &files, json!({}));
        let reply = run(instance.access(&mut exchange("GET", "/", &[]))).unwrap_err();
        assert_eq!(reply.status, 500, "{name}");
    }
}

#[test]
fn mistakes_are_found_when_files_are_loaded() {
    let unknown = "return { fields = { { config = { type = 'record', fields = {\
        { a = { type = 'string', wrong = 1 } } } } } } }";
    for (name, handler, schema, error) in [
        (
            "m1",
            "return { VERSION = '1' }",
            EMPTY_SCHEMA,
            "PRIORITY must be an integer, but is null",
        ),
        (
            "m2",
            "return { PRIORITY = 1, VERSION = 'x' }",
            EMPTY_SCHEMA,
            "VERSION must be like \"1.0.0\", but is \"x\"",
        ),
        (
            "m3",
            "local x\nx = = 1",
            EMPTY_SCHEMA,
            "handler.lua:2: unexpected symbol near '='",
        ),
        (
            "m4",
            "\nreturn x.y",
            EMPTY_SCHEMA,
            "handler.lua:2: attempt to index global 'x'",
        ),
        (
            "m5",
            "require 'ffi'",
            EMPTY_SCHEMA,
            "handler.lua:1: module 'ffi' is not available in Troop",
        ),
        (
            "no-request",
            "local id, name, pid = kong.node.get_id(), kong.node.get_hostname(), ngx.worker.pid()\n\
             local host = ngx.var.host",
            EMPTY_SCHEMA,
            "handler.lua:2: only available during a request",
        ),
        (
            "no-validators",
            "local all = require('kong.db.schema').validators",
            EMPTY_SCHEMA,
            "handler.lua:1: kong.db.schema.validators is not available in Troop",
        ),
        (
            "no-nginx",
            "ngx.exec()",
            EMPTY_SCHEMA,
            "handler.lua:1: ngx.exec is not available in Troop",
        ),
        (
            "misspelt-typedef",
            HANDLER,
            "return require('kong.db.schema.typedefs').hedaer_name",
            "typedefs.hedaer_name is not available in Troop; did you mean 'header_name'?",
        ),
        (
            "m6",
            "return { PRIORITY = 1, VERSION = '1', response = print, log = print, \
             header_filter = print }",
            EMPTY_SCHEMA,
            "can't have `header_filter`",
        ),
        (
            "m7",
            HANDLER,
            "return {}",
            "schema.lua: 'fields' is missing",
        ),
        (
            "m12",
            HANDLER,
            "return { fields = {}, transformations = { { on_write = print } } }",
            "schema.lua: 'transformations' is not supported",
        ),
        (
            "m8",
            HANDLER,
            unknown,
            "config: a: wrong: this attribute is not supported",
        ),
        (
            "m9",
            "while true do end",
            EMPTY_SCHEMA,
            "ran for more than 500 ms",
        ),
    ] {
        let files = [("handler.lua", handler), ("schema.lua", schema)];
        let found = loaded(name, &files).err().expect(name);
        assert!(found.contains(error), "{name}: {found}");
    }
    let found = loaded("m10", &[("handler.lua", HANDLER)]).err();
    let found = found.expect("no schema");
    assert!(found.contains("schema.lua not found: "), "{found}");
    assert!(load("m11", "/nowhere/?.lua").is_none());
}

#[test]
fn fields_need_braces_and_valid_defaults() {
    for (name, fields, error) in [
        ("f1", "a = { type = 'string' }", "needs its own braces"),
        (
            "f2",
            "{ a = { type = 'integer', default = 'x' } }",
            "config: a: default: expected an integer",
        ),
    ] {
        let schema = EMPTY_SCHEMA.replace("{}", &format!("{{ {fields} }}"));
        let files = [("handler.lua", HANDLER), ("schema.lua", &*schema)];
        let found = loaded(name, &files).err().expect(name);
        assert!(found.contains(error), "{found}");
    }
}

#[test]
fn unavailable_functions_are_found_with_their_line() {
    let handler = "return { PRIORITY = 5, VERSION = '1', access = function()
        ngx.timer.at(0, print) kong.db.consumers:select({}) -- ngx.exec()
        return kong.configuration.prefix, kong.dns.toip, kong.db.acls end }";
    let files = [("handler.lua", handler), ("schema.lua", EMPTY_SCHEMA)];
    assert!(loaded("scanned", &files).is_ok());
    let uses = unavailable_uses("scanned");
    assert_eq!(uses.len(), 2, "{uses:?}");
    assert!(uses[0].starts_with("kong.dns.toip at "));
    assert!(uses[1].starts_with("kong.db.acls at ") && uses[1].ends_with("handler.lua:3"));
}

#[test]
fn changed_files_are_found() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let path = file.path().display().to_string();
    assert!(find_module("any", &path).is_ok());
    assert!(!native::changed_files().contains(&path));
    std::fs::write(&path, "return 1").expect("written");
    assert!(native::changed_files().contains(&path));
}

#[test]
fn usual_modules_work_or_say_what_is_missing() {
    let handler = r#"
        local parser, uuid = require "kong.plugins.jwt.jwt_parser", require "resty.jit-uuid"
        uuid.seed()
        assert(uuid.is_valid(uuid()) and uuid() ~= uuid.generate_v4())
        local jwt = assert(parser:new(parser.encode({ sub = "a", exp = 1 }, "s")))
        assert(jwt.header.alg == "HS256" and jwt.claims.sub == "a")
        assert(jwt:verify_signature("s") and not jwt:verify_signature("x"))
        local ok, wrong = jwt:verify_registered_claims({ "exp", "nbf" })
        assert(not ok and wrong.exp == "token expired" and wrong.nbf == "must be a number")
        assert(jwt:check_maximum_expiration(5) and not parser:new("x"))
        local public = "-----BEGIN PUBLIC KEY-----"
        assert(not parser:new(parser.encode({}, public)):verify_signature(public))
        for text, f in pairs({
          ["kong.db.acls is not available"] = function() return kong.db.acls end,
          ["your own code"] = function() require "kong.tools.grpc" end,
        }) do
          assert(select(2, pcall(f)):find(text, 1, true), text)
        end
        return { PRIORITY = 5, VERSION = "1" }"#;
    let files = [("handler.lua", handler), ("schema.lua", EMPTY_SCHEMA)];
    assert_eq!(loaded("usual", &files).err(), None);
}

#[test]
fn typedefs_use_the_rules_of_entities() {
    let schema = r#"
        local typedefs, fields = require "kong.db.schema.typedefs", {}
        for name in ("router_paths hosts certificate key pem jwk sources semantic_version \z
            auto_timestamp_s"):gmatch("%S+") do
          fields[#fields + 1] = { [name] = typedefs[name] }
        end
        return { fields = {
          { consumer_group = typedefs.no_consumer_group },
          { protocols = typedefs.protocols_http_and_ws },
          { config = { type = "record", fields = fields } },
        } }"#;
    let plugin = loaded("types", &[("handler.lua", HANDLER), ("schema.lua", schema)]);
    let plugin = plugin.unwrap_or_else(|error| panic!("{error}"));
    assert!(plugin.scopes.consumer && !plugin.scopes.consumer_group);
    let valid = json!({"router_paths": ["~/a+"], "jwk": {"kid": "a", "kty": "oct", "k": "YQ"}});
    let stored = validated(plugin, valid).expect("valid");
    assert!(stored["pem"].is_null() && stored["auto_timestamp_s"].is_i64());
    let invalid = json!({"router_paths": ["a"], "hosts": ["a.*.b"], "certificate": "x", "key": "x",
        "pem": {"public_key": "x"}, "jwk": {"kid": "a"}, "sources": [{}], "semantic_version": "x"});
    let errors = validated(plugin, invalid.clone()).unwrap_err();
    for name in invalid.as_object().expect("an object").keys() {
        assert!(!errors["config"][name].is_null(), "{name}: {errors}");
    }
}

#[test]
fn loaded_code_has_the_variables_of_its_plugin() {
    let handler = "assert(loadstring('return require')() == require) \
        assert(load('return x', 'x', 't', { x = 1 })() == 1) \
        return { PRIORITY = 5, VERSION = '1' }";
    let files = [("handler.lua", handler), ("schema.lua", EMPTY_SCHEMA)];
    assert_eq!(loaded("loads", &files).err(), None);
}

#[test]
fn missing_and_misspelt_phases_are_found() {
    let misspelt = "'acess' is not a phase; did you mean 'access'?";
    let missing = "it has no function for a phase, such as 'access'";
    for (name, functions, warnings) in [
        ("w1", "acess = print", vec![misspelt]),
        ("w2", "acess = print, log = print", vec![misspelt]),
        ("w3", "", vec![missing]),
        ("w4", "access = print, _log = print", vec![]),
    ] {
        let handler = format!("return {{ PRIORITY = 1, VERSION = '1', {functions} }}");
        let files = [("handler.lua", &*handler), ("schema.lua", EMPTY_SCHEMA)];
        assert!(loaded(name, &files).is_ok());
        assert_eq!(handler_warnings(name), warnings, "{name}");
    }
}
