//! Budgets for language models that don't hold.

use std::collections::HashSet;

use schema::Value;

use super::{FindingLevel, Linter};

const BUDGET: &str = "ai-rate-limiting-advanced";
/// The plugins whose calls of a model count in budgets.
const MODEL_CALLERS: [&str; 4] = [
    "ai-proxy",
    "ai-proxy-advanced",
    "ai-request-transformer",
    "ai-response-transformer",
];

impl Linter<'_> {
    /// Reports the budgets that run on routes, of which none calls a model.
    pub(super) fn budgets_without_model(&mut self) {
        let (mut running, mut counting) = (HashSet::new(), HashSet::new());
        for group in &self.groups {
            let planned = group.plugins.plugins.iter();
            let rows = planned.flat_map(|each| each.running.iter().chain(&each.exceptions));
            let calls_model = rows.clone().any(|row| MODEL_CALLERS.contains(&&*row.name));
            for budget in rows.filter(|row| row.name == BUDGET) {
                running.insert(budget.id);
                if calls_model {
                    counting.insert(budget.id);
                }
            }
        }

        // Only some configurations for consumers and groups are listed, so they aren't judged.
        for (row, plugin) in self.enabled_plugins() {
            let is_for_all = plugin.consumer.is_none() && plugin.consumer_group.is_none();
            if is_for_all && running.contains(&row.id) && !counting.contains(&row.id) {
                self.add(
                    (FindingLevel::Warning, "budget-without-model"),
                    row,
                    [
                        "limits nothing",
                        "it counts the tokens of models, but no plugin on its routes calls one",
                        "add ai-proxy or ai-proxy-advanced, or use rate-limiting to count requests",
                    ],
                );
            }
        }
    }

    pub(super) fn loose_budgets(&mut self) {
        self.models_where(
            lacks_prices,
            "unpriced-model",
            [
                "has a cost limit and a model without prices",
                "its tokens cost nothing",
                "set input_cost and output_cost in model.options",
            ],
        );
        self.models_where(
            |_, target| {
                generates(target)
                    && (!has(target, "max_tokens") || target["route_type"] == "preserve")
            },
            "unbounded-answer",
            [
                "has a budget and a model without max_tokens",
                "parallel requests can exceed the budget by the length of their answers",
                "set max_tokens in model.options, with another route_type than preserve",
            ],
        );
    }

    /// Reports the routes with a budget and a target for which `is_loose` is true.
    fn models_where(
        &mut self,
        is_loose: fn(&Value, &Value) -> bool,
        rule: &'static str,
        texts: [&str; 3],
    ) {
        let routes = self.routes_where(|_, effective| {
            let (mut budget, mut targets) = (None, Vec::new());
            for (row, plugin) in effective.descriptors() {
                match plugin.name {
                    BUDGET => budget = Some(&row.config),
                    "ai-proxy" => targets.push(&row.config),
                    "ai-proxy-advanced" => targets.extend(items(&row.config["targets"])),
                    _ => {}
                }
            }
            budget.is_some_and(|budget| targets.into_iter().any(|target| is_loose(budget, target)))
        });
        for row in routes {
            self.add((FindingLevel::Warning, rule), row, texts);
        }
    }
}

fn lacks_prices(budget: &Value, target: &Value) -> bool {
    let limits = items(&budget["policies"]).flat_map(|policy| items(&policy["limits"]));
    let counts_cost = limits
        .chain([budget])
        .any(|limit| limit["tokens_count_strategy"] == "cost");
    counts_cost
        && (!has(target, "input_cost") || (generates(target) && !has(target, "output_cost")))
}

fn generates(target: &Value) -> bool {
    target["route_type"] != "llm/v1/embeddings"
}

fn has(target: &Value, option: &str) -> bool {
    !target["model"]["options"][option].is_null()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
