//! What a follower and a member tell each other first.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// A node, as it describes itself. Nothing of this is verified, so it must not decide any rights.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeDescription {
    pub id: Uuid,
    pub hostname: String,
    /// The setting `node_name`, or else the host name.
    pub name: String,
    /// Troop's version.
    pub version: String,
    /// The commit that the program was built from, if it is known.
    pub commit: Option<String>,
    pub labels: BTreeMap<String, String>,
    /// The plugins that are enabled on a follower. A member lists none.
    pub plugins: Vec<String>,
}
