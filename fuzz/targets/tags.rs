//! The tags that start with `troop:`.

use serde_json::json;
use troop_model::reserved_tags::{ReservedTag, may_occur_in, mistakes};

use super::FuzzTarget;

pub const TARGETS: &[FuzzTarget] = &[FuzzTarget::new("reserved_tag", reserved_tag)];

/// A tag with the prefix is either read or reported, and a suggested correction is valid.
fn reserved_tag(bytes: &[u8]) -> bool {
    let tag = String::from_utf8_lossy(bytes);
    let known = ReservedTag::of(&tag);
    let entity = known.and_then(|known| known.entity).unwrap_or("services");
    let fields = json!({"tags": [tag]});

    let Some(mistake) = mistakes(entity, &fields).pop() else {
        assert_eq!(known.is_some(), tag.starts_with("troop:"));
        return true;
    };

    assert!(may_occur_in(&fields.to_string()));
    assert!(mistake.to_string().contains(&*tag));
    if let Some(correct) = mistake.correction() {
        let meant = ReservedTag::of(&correct).expect("a declared tag");
        let value = meant.value_in(&correct).expect("its value");
        assert!(meant.value.accepts(value));
    }
    false
}
