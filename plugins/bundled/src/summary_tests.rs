//! What configurations do, in a few words.

use schema::{Value, json};
use troop_plugin::registry::plugin;
use troop_plugin::summary::of;

fn summary(name: &str, config: Value) -> String {
    let descriptor = plugin(name).expect("a plugin");
    let mut row = json!({"name": name, "config": config});
    let row = row.as_object_mut().map(std::mem::take).unwrap_or_default();
    let context = schema::ValidationContext {
        find_subschema: &|_, _| Some(descriptor.subschema()),
        ..schema::ValidationContext::bare()
    };
    let entity = <troop_model::PluginRow as schema::EntityType>::entity();
    let row = schema::validate::insert(entity, row, &context).expect("a valid configuration");
    of(descriptor, row["config"].as_object().expect("an object"))
}

#[test]
fn summaries_say_what_a_plugin_does() {
    for (name, config, expected) in [
        (
            "rate-limiting",
            json!({"minute": 600, "limit_by": "ip"}),
            "600/min per IP",
        ),
        (
            "rate-limiting-advanced",
            json!({"limit": [100], "window_size": [30]}),
            "100 in 30 s per consumer",
        ),
        ("key-auth", json!({}), "API key in apikey"),
        ("acl", json!({"allow": ["gold"]}), "allow: gold"),
        (
            "acl",
            json!({"allow": ["a", "b"], "hide_groups_header": true,
                "include_consumer_groups": true}),
            "allow: a, b; include_consumer_groups: true",
        ),
        (
            "request-termination",
            json!({"status_code": 404, "message": "gone"}),
            "status_code: 404, message: gone",
        ),
        (
            "response-ratelimiting",
            json!({"limits": {"sms": {"minute": 20}}}),
            "20 sms/min per consumer",
        ),
        (
            "graphql-rate-limiting-advanced",
            json!({"limit": [5000], "window_size": [3600], "sync_rate": -1}),
            "query cost 5,000 in 3,600 s per consumer",
        ),
        ("correlation-id", json!({}), ""),
    ] {
        assert_eq!(summary(name, config), expected, "{name}");
    }
}
