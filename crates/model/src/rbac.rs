//! Users of the Admin API, their roles, and what each role permits. Names and fields are those of
//! Kong Gateway Enterprise. The roles in [`BUILT_IN_ROLES`] have no rows.

use std::num::NonZeroU32;

use aws_lc_rs::{digest, pbkdf2};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use schema::types::{ForeignKey, Id, Set, UtfName};
use schema::{Entity, Object, Value, Violations, json};
use serde::Deserialize;

use super::hex;

/// Names of built-in roles that no other role can have. The role `viewer` is built in too, but a
/// custom role with its name may be older.
pub const BUILT_IN_ROLES: &[&str] = &["read-only", "operator", "admin", "super-admin"];
/// What a permission can allow or forbid.
pub const RBAC_ACTIONS: &[&str] = &["read", "create", "update", "delete"];

/// Makes it expensive to guess tokens that people have chosen. Takes about 0.1 seconds.
const ITERATIONS: u32 = 210_000;
/// How a stored token starts, followed by salt and hash.
const HASHED: &str = "$pbkdf2-sha512$";

/// A user of the Admin API, identified by a token.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(
    name = "rbac_users",
    endpoint_key = "name",
    admin_name = "rbac/users",
    transform(&["user_token"], hash_token),
)]
#[entity(noun = "user")]
pub struct RbacUser {
    #[field(auto)]
    pub id: Id,
    /// The user's name, which logs contain.
    #[field(unique)]
    pub name: UtfName,
    /// The token that the user sends. Stored as a hash and never shown.
    #[field(encrypted, len_max(1024))]
    pub user_token: String,
    /// A part of the token's hash, to find the user of a token.
    pub user_token_ident: Option<String>,
    /// A comment.
    pub comment: Option<String>,
    /// Whether the token is accepted.
    #[field(default = true)]
    pub enabled: bool,
    /// Unix timestamp in seconds from which the token is no longer accepted. Unset: never.
    #[field(extension)]
    #[serde(default)]
    pub expires_at: Option<u64>,
    #[field(auto, timestamp)]
    pub created_at: i64,
    #[field(auto, timestamp)]
    pub updated_at: i64,
}

/// A set of permissions.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(name = "rbac_roles", endpoint_key = "name", admin_name = "rbac/roles")]
#[entity(noun = "role")]
pub struct RbacRole {
    #[field(auto)]
    pub id: Id,
    /// The role's name.
    #[field(unique, not_one_of(BUILT_IN_ROLES))]
    pub name: UtfName,
    /// A comment.
    pub comment: Option<String>,
    /// Only `false`: Troop creates no roles for single users.
    #[field(default = false, equals(false))]
    pub is_default: bool,
    #[field(auto, timestamp)]
    pub created_at: i64,
    #[field(auto, timestamp)]
    pub updated_at: i64,
}

/// That a user has a role.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(name = "rbac_user_roles", cache_key = &["user", "role"], nested_name = "roles",
    no_admin_api)]
#[entity(noun = "user role")]
pub struct RbacUserRole {
    #[field(auto)]
    pub id: Id,
    #[field(parent("rbac_users"), cascade)]
    pub user: ForeignKey,
    /// ID of the role, which can be a built-in one.
    pub role: Id,
    #[field(auto, timestamp)]
    pub created_at: i64,
}

/// What a role permits at an endpoint of the Admin API.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(name = "rbac_role_endpoints", cache_key = &["role", "workspace", "endpoint"],
    nested_name = "endpoints", no_admin_api)]
#[entity(noun = "role endpoint")]
pub struct RbacRoleEndpoint {
    #[field(auto)]
    pub id: Id,
    #[field(parent("rbac_roles"), cascade)]
    pub role: ForeignKey,
    /// `default` and `*` mean the same, as there is only one workspace.
    #[field(default = "default", one_of(&["default", "*"]))]
    pub workspace: String,
    /// Path of the endpoint, in which `*` matches one segment, or `*` for all endpoints.
    #[field(match_any(&["^/", "^%*$"], "must be a path or *"))]
    pub endpoint: String,
    /// The permitted actions.
    #[field(len_min(1), elements(|action| action.one_of(RBAC_ACTIONS)))]
    pub actions: Set<String>,
    /// Forbids the actions instead.
    #[field(default = false)]
    pub negative: bool,
    /// A comment.
    pub comment: Option<String>,
    #[field(auto, timestamp)]
    pub created_at: i64,
}

/// The `entity_type` of the permission that makes a role a team role. Earlier versions take its tag
/// for an ID that no entity has, so they permit less.
pub const TEAM_TAG: &str = "team_tag";

/// Limits a role to some entities.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(name = "rbac_role_entities", cache_key = &["role", "entity_id"],
    nested_name = "entities", no_admin_api)]
#[entity(noun = "role entity")]
pub struct RbacRoleEntity {
    #[field(auto)]
    pub id: Id,
    #[field(parent("rbac_roles"), cascade)]
    pub role: ForeignKey,
    /// ID of an entity, a tag if `entity_type` is `tags` or `team_tag`, or `*` for all entities.
    pub entity_id: String,
    /// The entity's collection, such as `services`; `tags`, `team_tag`, or `wildcard` for `*`.
    pub entity_type: String,
    /// The permitted actions.
    #[field(len_min(1), elements(|action| action.one_of(RBAC_ACTIONS)))]
    pub actions: Set<String>,
    /// Forbids the actions instead.
    #[field(default = false)]
    pub negative: bool,
    /// A comment.
    pub comment: Option<String>,
    #[field(auto, timestamp)]
    pub created_at: i64,
}

/// A session of the console whose user has signed out. Kept until the session would have expired.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(name = "rbac_ended_sessions", ttl, not_exported, no_admin_api)]
pub struct RbacEndedSession {
    #[field(auto)]
    pub id: Id,
    #[field(auto, timestamp)]
    pub created_at: i64,
}

impl RbacUser {
    /// Whether this may be the user of a token with this [`token_ident`].
    pub fn may_have(&self, ident: &str) -> bool {
        self.user_token_ident.as_deref() == Some(ident)
    }

    /// Compares the token with the stored hash. Takes as long as creating the hash.
    pub fn has_token(&self, token: &str) -> bool {
        let Some((iterations, salt, hash)) = parts(&self.user_token) else {
            return false;
        };
        pbkdf2::verify(
            pbkdf2::PBKDF2_HMAC_SHA512,
            iterations,
            &salt,
            token.as_bytes(),
            &hash,
        )
        .is_ok()
    }

    /// Whether the token is accepted at this time, in seconds since the Unix epoch.
    pub fn is_active(&self, now: u64) -> bool {
        self.enabled && self.expires_at.is_none_or(|end| now < end)
    }
}

/// Narrows down whose token it is. Only 8 bits, so that it hardly helps to guess the token.
pub fn token_ident(token: &str) -> String {
    let hash = digest::digest(&digest::SHA256, token.as_bytes());
    hex(&hash.as_ref()[..1])
}

fn hash_token(row: &mut Object) -> Result<(), Violations> {
    let Some(token) = row.get("user_token").and_then(Value::as_str) else {
        return Ok(());
    };
    let ident = token_ident(token);
    let mut salt = [0; 16];
    let random = aws_lc_rs::rand::fill(&mut salt);
    random.map_err(|_| Violations::field("user_token", "cannot create a random salt"))?;
    let iterations = NonZeroU32::new(ITERATIONS).unwrap_or(NonZeroU32::MIN);
    let mut hash = [0; digest::SHA512_OUTPUT_LEN];
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA512,
        iterations,
        &salt,
        token.as_bytes(),
        &mut hash,
    );
    let [salt, hash] = [&salt[..], &hash[..]].map(|bytes| STANDARD_NO_PAD.encode(bytes));
    row.insert(
        "user_token".to_owned(),
        format!("{HASHED}i={iterations}${salt}${hash}").into(),
    );
    row.insert("user_token_ident".to_owned(), json!(ident));
    Ok(())
}

/// Iterations, salt and hash of a stored token.
fn parts(stored: &str) -> Option<(NonZeroU32, Vec<u8>, Vec<u8>)> {
    let mut parts = stored.strip_prefix(HASHED)?.split('$');
    let iterations = parts.next()?.strip_prefix("i=")?.parse().ok()?;
    let salt = STANDARD_NO_PAD.decode(parts.next()?).ok()?;
    let hash = STANDARD_NO_PAD.decode(parts.next()?).ok()?;
    // an imported row must not make logins arbitrarily slow
    let is_valid = iterations <= NonZeroU32::new(ITERATIONS * 10)? && hash.len() >= 32;
    is_valid.then_some((iterations, salt, hash))
}

#[cfg(test)]
mod tests {
    use schema::{EntityType, ValidationContext, validate};

    use super::*;

    fn user(fields: Value) -> RbacUser {
        let input = fields.as_object().cloned().expect("an object");
        let row = validate::insert(RbacUser::entity(), input, &ValidationContext::bare());
        serde_json::from_value(Value::Object(row.expect("a valid user"))).expect("a user")
    }

    #[test]
    fn tokens_are_stored_as_salted_hashes() {
        let [one, other] = [1, 2].map(|_| user(json!({"name": "a", "user_token": "secret"})));
        assert!(!one.user_token.contains("secret"));
        assert_ne!(one.user_token, other.user_token);
        assert!(one.has_token("secret") && other.has_token("secret"));
        assert!(!one.has_token("Secret") && !one.has_token(&one.user_token));
        assert!(one.may_have(&token_ident("secret")));
    }

    #[test]
    fn tokens_expire_and_can_be_disabled() {
        let fields = json!({"name": "a", "user_token": "t", "expires_at": 100});
        let expiring = user(fields);
        assert!(expiring.is_active(99) && !expiring.is_active(100));
        let disabled = json!({"name": "a", "user_token": "t", "enabled": false});
        assert!(!user(disabled).is_active(0));
    }

    #[test]
    fn a_damaged_hash_matches_nothing() {
        let mut user = user(json!({"name": "a", "user_token": "t"}));
        for stored in [
            "",
            "t",
            "$pbkdf2-sha512$i=1$$",
            "$pbkdf2-sha512$i=4000000000$AA$AA",
        ] {
            user.user_token = stored.to_owned();
            assert!(!user.has_token("t") && !user.has_token(""), "{stored}");
        }
    }
}
