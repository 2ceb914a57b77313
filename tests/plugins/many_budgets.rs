//! A consumer's budgets are listed completely, or not at all.

use serde_json::json;
use support::Node;

#[test]
fn a_long_list_of_budgets_is_complete_or_an_error() {
    let node = Node::start(&[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    let list_with = |models: usize| {
        let models: Vec<String> = (0..models).map(|at| format!("model-{at}")).collect();
        let providers = ["anthropic", "cohere", "gemini", "mistral", "openai"];
        let matches = json!([
            {"type": "provider", "values": providers, "partition_by": true},
            {"type": "model", "values": models, "partition_by": true},
        ]);
        let policy = json!({"match": matches, "limits": [{"limit": 10, "window_size": 60}]});
        let plugin = json!({"name": "ai-rate-limiting-advanced", "config": {"policies": [policy]}});
        node.admin.put("/plugins/budgets", plugin).expect(200);
        node.admin.get("/consumers/anna/budgets")
    };

    let listed = list_with(60).expect(200);
    assert_eq!(listed["data"].as_array().map(Vec::len), Some(300));

    let refused = list_with(2001).expect(400);
    assert_eq!(
        refused["message"],
        "the consumer has more than 10000 budgets"
    );
}
