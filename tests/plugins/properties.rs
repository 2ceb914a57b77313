//! What plugins declare about themselves, and what the gateway makes of it.

use serde_json::json;
use support::{Node, Upstream};
use troop_plugin::registry::PLUGINS;

/// A plugin that declares nothing makes clients wait for revalidations, which is easy to overlook.
#[test]
fn the_manual_lists_the_plugins_that_prevent_revalidation_in_the_background() {
    let page = include_str!("../../docs/plugins/proxy-cache.md").replace('\n', " ");
    let (_, list) = page
        .split_once("These plugins don't allow it:")
        .expect("the list");
    let (list, _) = list.split_once("Lua plugins").expect("the end of the list");
    let listed = Vec::from_iter(list.split('`').skip(1).step_by(2));

    let preventing = PLUGINS
        .iter()
        .filter(|plugin| !plugin.properties.is_copyable());
    assert_eq!(Vec::from_iter(preventing.map(|plugin| plugin.name)), listed);
}

#[test]
fn each_credential_is_an_entity_of_its_plugin_with_the_required_fields() {
    for plugin in PLUGINS.iter() {
        let Some(credential) = plugin.properties.credential() else {
            continue;
        };

        let entity = (credential.entity)();
        let is_own = plugin.entities.iter().any(|own| own().name == entity.name);
        assert!(is_own, "{}", plugin.name);
        for field in credential.required_fields.iter().chain(&["consumer"]) {
            assert!(
                entity.record.get(field).is_some(),
                "{}: {field}",
                plugin.name
            );
        }
    }
}

#[test]
fn lint_finds_the_unpriced_model_of_each_plugin_that_calls_one() {
    let target = json!({
        "route_type": "llm/v1/chat",
        "auth": {"header_name": "Authorization", "header_value": "Bearer key"},
        "model": {"provider": "openai", "name": "small"},
    });
    let transformer = json!({"prompt": "Shorten this.", "llm": target});
    let budget = json!({
        "tokens_count_strategy": "cost",
        "llm_providers": [{"name": "openai", "limit": [5], "window_size": [60]}],
    });

    for (name, config) in [
        ("ai-proxy", target.clone()),
        ("ai-proxy-advanced", json!({"targets": [target]})),
        ("ai-request-transformer", transformer.clone()),
        ("ai-response-transformer", transformer),
    ] {
        let node = Node::with_route_to(&Upstream::start("hello"), &[]);
        node.add_plugin("ai-rate-limiting-advanced", budget.clone());
        let findings = node.run(&["config", "lint"]).stdout;
        assert!(findings.contains("[budget-without-model]"), "{findings}");

        node.add_plugin(name, config);
        let findings = node.run(&["config", "lint"]).stdout;
        assert!(findings.contains("[unpriced-model]"), "{name}: {findings}");
        assert!(!findings.contains("[budget-without-model]"), "{name}");
    }
}

#[test]
fn lint_names_a_claude_model_without_prices_for_its_cache() {
    let node = Node::with_route_to(&Upstream::start("hello"), &[]);
    let limit = json!({"limit": 5, "window_size": 60, "tokens_count_strategy": "cost"});
    let budget = json!({"policies": [{"limits": [limit]}]});
    node.add_plugin("ai-rate-limiting-advanced", budget);

    let options = json!({"anthropic_version": "2023-06-01", "input_cost": 3, "output_cost": 15,
        "cache_read_cost": 0.3});
    let model = json!({"provider": "anthropic", "options": options});
    let config = json!({"route_type": "llm/v1/chat", "model": model});
    node.add_plugin("ai-proxy", config);
    let findings = node.run(&["config", "lint"]).stdout;
    assert!(findings.contains("[unpriced-cache]"), "{findings}");
}
