//! The measurements of a problem.

use schema::Object;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;
use uuid::Uuid;

/// Each rule sets its own fields, and the others are left out of the JSON.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertExtent {
    /// False once requests succeed again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ongoing: Option<bool>,
    /// Whether no recent request shows if the problem is over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle: Option<bool>,
    /// The share of affected requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub percent: Option<f64>,
    /// Their share before the problem. It is kept while the alert is open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usual_percent: Option<f64>,
    /// The usual 95th percentile of a slow route. It is kept while the alert is open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usual_ms: Option<f64>,
    /// The route that gets lost requests now. Null if they match none.
    #[serde(deserialize_with = "nullable")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub route: Option<Option<Uuid>>,
    /// Whether a node responds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reachable: Option<bool>,
    /// When a certificate or credential expires, in RFC 3339 format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    /// What only clients read, including the fields of later versions.
    #[serde(flatten)]
    shown: Object,
}

impl AlertExtent {
    /// Adds a measurement that no decision depends on.
    pub fn show(&mut self, name: &str, value: impl Serialize) {
        self.shown.insert(name.to_owned(), json!(value));
    }
}

/// Tells null from a missing field.
fn nullable<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Option<Uuid>>, D::Error> {
    Option::<Uuid>::deserialize(field).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_extents_of_other_nodes_are_passed_on_unchanged() {
        for sent in [
            json!({}),
            json!({"failed": 3, "status": null, "ongoing": true, "idle": false, "percent": 50.0}),
            json!({"per_minute": 9, "status": 404, "route": null, "deleted": true}),
            json!({"route": Uuid::nil()}),
            json!({"lag": null, "reachable": true, "nodes": ["a"]}),
        ] {
            let extent: AlertExtent = serde_json::from_str(&sent.to_string()).expect("an extent");
            assert_eq!(json!(extent), sent);
        }
    }
}
