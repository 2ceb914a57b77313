//! Changed defaults about LLMs, functions and circuit breakers.

use troop_model::PluginRow;
use troop_plugin::registry::properties;

use super::ChangedDefault;
use super::restrictions::early_rejections;

pub(super) const DEFAULTS: &[ChangedDefault] = &[
    ChangedDefault {
        name: "early-prompt-guard",
        behavior: "ai-prompt-guard also checks the client's prompt before plugins that respond or \
            call other servers, such as ai-request-transformer.",
        step: "If prompts only pass once they are transformed, change the patterns so that the \
            client's prompts pass too.",
        affected: |gateway| early_rejections(gateway, "ai-prompt-guard"),
    },
    ChangedDefault {
        name: "unpriced-models",
        behavior: "Under a budget of cost, requests to a model without prices get 500.",
        step: "Set input_cost and output_cost for each model that `troop config lint` reports as \
            unpriced-model. Give a free model a tiny price, and 0 after the upgrade.",
        affected: |gateway| {
            gateway.plugins_where(&["ai-rate-limiting-advanced"], |plugin| {
                properties(&plugin.name).limits_cost(&plugin.config)
            })
        },
    },
    ChangedDefault {
        name: "failed-functions",
        behavior: "If a function fails, aws-lambda responds with 502, and without the error.",
        step: "If clients read the error, set config.unhandled_status to 200.",
        affected: |gateway| {
            gateway.plugins_where(&["aws-lambda"], |plugin| {
                forwards_result(plugin) && plugin.config["unhandled_status"].is_null()
            })
        },
    },
    ChangedDefault {
        name: "empty-arrays",
        behavior: "Without empty_arrays_mode, aws-lambda keeps the empty arrays of a result.",
        step: "If clients expect {} in place of [], set config.empty_arrays_mode to legacy.",
        affected: |gateway| {
            gateway.plugins_where(&["aws-lambda"], |plugin| {
                forwards_result(plugin) && plugin.config["empty_arrays_mode"] == "correct"
            })
        },
    },
    ChangedDefault {
        name: "ambiguous-threshold",
        behavior: "circuit-breaker rejects an error_threshold_percentage of 1. A stored one still \
            means 100%.",
        step: "Write 0.01 for 1%, or 100, before you edit, export or sync the plugin.",
        affected: |gateway| {
            gateway.plugins_where(&["circuit-breaker"], |plugin| {
                plugin.config["error_threshold_percentage"].as_f64() == Some(1.0)
            })
        },
    },
];

/// Whether clients get the result of a function as the body.
fn forwards_result(plugin: &PluginRow) -> bool {
    plugin.config["is_proxy_integration"] != true
        && plugin.config["invocation_type"] == "RequestResponse"
}
