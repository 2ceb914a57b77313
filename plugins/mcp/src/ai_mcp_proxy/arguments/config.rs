//! The configuration of rules, its probable mistakes, and what a change of it means.

use schema::check::at;
use schema::{Check, Field, FieldType, Object, Record, Value, Violations};
use serde::Deserialize;
use troop_plugin::lint::Mistake;

use super::keywords::{compile_strictly, loose_properties};
use crate::ai_mcp_proxy::approvals::NEEDS_STORAGE;
use crate::ai_mcp_proxy::config::ToolConfig;

#[derive(Clone, Debug, PartialEq, Deserialize, Record)]
#[record(check(Check::custom(&["action", "approvers"], check_approvers)))]
pub struct RuleConfig {
    /// A JSON Schema that the arguments must match. Unset: any arguments.
    #[field(check("schema", check_schema))]
    pub arguments: Option<Value>,
    /// The callers that the rule is for, named as in ACLs. Unset: all callers.
    #[field(len_min(1))]
    pub callers: Option<Vec<String>>,
    /// What happens to a call that matches.
    pub action: RuleAction,
    /// Who can approve, named as in ACLs. With `self`, callers can confirm their own calls.
    #[field(len_min(1))]
    pub approvers: Option<Vec<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RuleAction {
    Allow,
    Deny,
    Approve,
}

impl FieldType for RuleAction {
    fn field() -> Field {
        String::field().one_of(&["allow", "deny", "approve"])
    }
}

fn check_approvers(rule: &Object) -> Result<(), Violations> {
    let problem = match (
        at(rule, "action") == "approve",
        at(rule, "approvers").is_null(),
    ) {
        (true, true) => "required for the action 'approve'",
        (false, false) => "only for the action 'approve'",
        _ => return Ok(()),
    };
    Err(Violations::field("approvers", problem))
}

fn check_schema(schema: &Value) -> Result<(), String> {
    compile_strictly(schema).map(drop)
}

/// The rules of a tool that match more calls than they seem to.
pub fn mistakes(tool: &ToolConfig) -> Vec<Mistake> {
    let mut mistakes = Vec::new();
    for (position, rule) in tool.rules.iter().flatten().enumerate() {
        for property in rule.arguments.iter().flat_map(loose_properties) {
            mistakes.push(Mistake {
                rule: "mcp-loose-rule",
                problem: format!(
                    "doesn't require '{property}' with a type in rule {} of the tool '{}'",
                    position + 1,
                    tool.tool_name()
                ),
                reason: "the rule also matches if this argument is missing or has another type",
                fix: "give the property a type, and list it in required".to_owned(),
            });
        }
    }
    mistakes
}

/// Only a plugin that asks for approvals has to store anything.
pub fn why_storage_is_needed(config: &Value) -> Option<&'static str> {
    let tools = config["tools"].as_array()?.iter();
    let mut rules = tools.filter_map(|tool| tool["rules"].as_array()).flatten();
    let has_approvals = rules.any(|rule| rule["action"] == "approve");
    has_approvals.then_some(NEEDS_STORAGE)
}

/// Whether the second configuration may allow a call that the rules of the first one deny. It is
/// null if the plugin is gone.
pub fn are_loosened(old: &Value, new: &Value) -> bool {
    let [old, new] = [old, new].map(|config| {
        let tools = Vec::<ToolConfig>::deserialize(&config["tools"]);
        tools.unwrap_or_default()
    });

    old.iter().any(|tool| {
        let Some(old_rules) = &tool.rules else {
            return false;
        };
        let same_tool = new.iter().find(|new| new.tool_name() == tool.tool_name());
        let new_rules = same_tool.and_then(|tool| tool.rules.as_ref());
        !new_rules.is_some_and(|new_rules| are_as_strict(old_rules, new_rules))
    })
}

/// Schemas can't be compared, so this only holds if the change adds rules that deny, or removes
/// rules that allow, or lets them ask for an approval.
fn are_as_strict(mut old: &[RuleConfig], mut new: &[RuleConfig]) -> bool {
    loop {
        match (old.first(), new.first()) {
            (_, None) => return true,
            (Some(was), Some(is)) if was == is || adds_approval(was, is) => {
                (old, new) = (&old[1..], &new[1..]);
            }
            (_, Some(is)) if is.action == RuleAction::Deny => new = &new[1..],
            (Some(was), _) if was.action == RuleAction::Allow => old = &old[1..],
            _ => return false,
        }
    }
}

fn adds_approval(old: &RuleConfig, new: &RuleConfig) -> bool {
    (old.action, new.action) == (RuleAction::Allow, RuleAction::Approve)
        && (&old.arguments, &old.callers) == (&new.arguments, &new.callers)
}
