//! The followers in `troop cluster status`, from the field `followers` of `GET /cluster/status`.

use serde_json::Value;

use super::print_line;
use crate::table::columns;

/// The maximum number of followers in the table.
const MAX_ROWS: usize = 20;
const STATES: [&str; 4] = ["current", "behind", "gone", "stopped"];

/// The followers as further entries of the list of nodes, with the fields that scripts read there.
pub fn as_nodes(followers: &Value) -> Vec<Value> {
    let mut nodes = followers["data"].as_array().cloned().unwrap_or_default();
    for node in &mut nodes {
        let (is_current, is_behind) = (node["state"] == "current", node["state"] == "behind");

        // In this list, `member` says whether a node is one.
        node["connected_to"] = std::mem::replace(&mut node["member"], false.into());
        node["follower"] = true.into();
        node["self"] = false.into();
        node["alive"] = (is_current || is_behind).into();
        node["ready"] = is_current.into();
    }
    nodes
}

pub fn print(followers: &Value) {
    for line in lines(followers) {
        print_line(&line);
    }
}

/// The number of followers in each state, and a table of those that are behind or gone.
fn lines(followers: &Value) -> Vec<String> {
    let Some(all) = followers["data"].as_array() else {
        return Vec::new();
    };
    let counts = STATES.map(|state| format!("{} {state}", followers[state]));
    let mut lines = vec![String::new(), format!("followers: {}", counts.join(", "))];

    let needs_attention = |it: &&Value| it["state"] == "behind" || it["state"] == "gone";
    let troubled = Vec::from_iter(all.iter().filter(needs_attention));
    if troubled.is_empty() {
        return lines;
    }

    let headings = ["name", "state", "member", "lag ms", "last seen", "reason"];
    let mut rows = vec![headings.map(str::to_owned).to_vec()];
    rows.extend(troubled.iter().take(MAX_ROWS).map(|follower| row(follower)));
    lines.extend(columns(&rows).lines().map(str::to_owned));

    if troubled.len() > MAX_ROWS {
        let others = troubled.len() - MAX_ROWS;
        lines.push(format!("and {others} more; --json lists all followers"));
    }
    lines
}

fn row(follower: &Value) -> Vec<String> {
    let fields = [
        &follower["name"],
        &follower["state"],
        &follower["member"]["name"],
        &follower["lag"],
        &follower["last_seen"],
        &follower["last_error"],
    ];
    let cells = fields.map(|field| match field {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    });
    cells.into()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn five_hundred_followers_fit_on_a_screen() {
        let data = (0..500).map(|number| {
            let state = if number < 100 { "gone" } else { "current" };
            json!({"name": format!("edge-{number}"), "state": state})
        });
        let data = Vec::from_iter(data);
        let lines =
            lines(&json!({"current": 400, "behind": 0, "gone": 100, "stopped": 0, "data": data}));

        assert_eq!(lines.len(), MAX_ROWS + 4);
        assert_eq!(
            lines[1],
            "followers: 400 current, 0 behind, 100 gone, 0 stopped"
        );
        assert_eq!(
            lines[MAX_ROWS + 3],
            "and 80 more; --json lists all followers"
        );
    }
}
