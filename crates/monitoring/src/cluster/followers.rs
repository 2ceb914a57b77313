//! The followers in `GET /cluster/status`.

use serde_json::{Value, json};
use troop_admin_core::changes::times;
use troop_admin_core::declaration::Parameter;
use troop_admin_core::followers::{self, FollowerState, KnownFollower};
use troop_admin_core::request::AdminRequest;
use troop_admin_core::response::AdminResponse;

/// How many followers are listed unless the client asks for all.
const MAX_LISTED: usize = 50;

pub const PARAMETER: Parameter = Parameter::string(
    "followers",
    "all: lists all followers, and not only the first 50",
);

/// The number of followers in each state, and the followers, with those that need attention first.
/// It is null on a node that accepts none and knows of none.
pub fn status(call: &AdminRequest) -> Result<Value, AdminResponse> {
    let size = match call.query.get("followers") {
        None => MAX_LISTED,
        Some("all") => usize::MAX,
        Some(_) => return Err(AdminResponse::message(400, "followers: expected all")),
    };
    let mut all = followers::all(&call.context);
    if all.is_empty() && call.context.running.followers().is_none() {
        return Ok(Value::Null);
    }

    // Of those that have left, the last ones matter most.
    all.sort_by_cached_key(|follower| {
        let left_at = (!follower.state.is_connected()).then_some(follower.last_seen);
        let urgency = std::cmp::Reverse((left_at, follower.lag / 1000));
        (follower.state, urgency, follower.name.clone())
    });

    let mut shown = json!({"data": Vec::from_iter(all.iter().take(size).map(entry))});
    for state in FollowerState::ALL {
        let count = all.iter().filter(|it| it.state == state).count();
        shown[state.as_str()] = count.into();
    }
    Ok(shown)
}

fn entry(follower: &KnownFollower) -> Value {
    json!({
        "id": follower.id,
        "name": follower.name,
        "state": follower.state,
        "address": follower.address.ip(),
        "member": {"id": follower.member, "name": follower.member_name},
        "read_only": follower.is_read_only,
        "version": follower.version,
        "commit": follower.commit,
        "labels": follower.labels,
        "digest": follower.digest,
        "lag": follower.state.is_connected().then_some(follower.lag),
        "changes_behind": follower.changes_behind,
        "last_seen": times::format(follower.last_seen),
        "last_error": follower.problem,
    })
}
