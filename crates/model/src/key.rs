//! Keys for signatures and encryption, and key sets.

use schema::rules::is_reference;
use schema::types::{ForeignKey, Id, Tags};
use schema::{Check, Entity, Object, Record, Value, Violations};
use serde::Deserialize;

use super::pem;

/// Keys that belong together.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(name = "key_sets", endpoint_key = "name", admin_name = "key-sets")]
pub struct KeySet {
    #[field(auto)]
    pub id: Id,
    /// The name of the set.
    #[field(unique)]
    pub name: Option<String>,
    pub tags: Option<Tags>,
    #[field(auto, timestamp)]
    pub created_at: i64,
    #[field(auto, timestamp)]
    pub updated_at: i64,
}

/// A key, as JWK or as PEM.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(name = "keys", endpoint_key = "name", cache_key = &["kid", "set"])]
#[record(
    check(Check::mutually_exclusive(&["pem", "jwk"])),
    check(Check::at_least_one_of(&["pem", "jwk"])),
    check(Check::custom(&["jwk", "pem", "kid"], check_key)),
)]
#[record(important(&["name"]))]
pub struct Key {
    #[field(auto)]
    pub id: Id,
    /// The set to which the key belongs.
    #[field(parent("key_sets"), cascade)]
    pub set: Option<ForeignKey>,
    /// The name of the key.
    #[field(unique)]
    pub name: Option<String>,
    /// Identifies the key within its set.
    pub kid: String,
    /// The key as the JSON text of a JSON Web Key.
    #[field(multiline, referenceable, encrypted)]
    pub jwk: Option<String>,
    /// The key as PEM.
    pub pem: Option<PemPair>,
    pub tags: Option<Tags>,
    #[field(auto, timestamp)]
    pub created_at: i64,
    #[field(auto, timestamp)]
    pub updated_at: i64,
}

/// The halves of a key as PEM.
#[derive(Clone, Debug, Deserialize, Record)]
#[record(check(Check::at_least_one_of(&["private_key", "public_key"])))]
pub struct PemPair {
    /// The private key as PEM.
    #[field(multiline, referenceable, encrypted)]
    pub private_key: Option<String>,
    /// The public key as PEM.
    #[field(multiline, referenceable)]
    pub public_key: Option<String>,
}

fn check_key(row: &Object) -> Result<(), Violations> {
    if let Some(jwk) = row.get("jwk").and_then(Value::as_str) {
        return if is_reference(jwk) {
            Ok(())
        } else {
            check_jwk(jwk, row).map_err(Violations::entity)
        };
    }
    match row.get("pem") {
        Some(Value::Object(pair)) => check_pem(pair),
        _ => Ok(()),
    }
}

fn check_jwk(jwk: &str, row: &Object) -> Result<(), &'static str> {
    let Ok(Value::Object(jwk)) = serde_json::from_str::<Value>(jwk) else {
        return Err("could not json decode jwk string");
    };
    if jwk.get("kid") != row.get("kid") {
        return Err("kid in jwk.kid must be equal to keys.kid");
    }
    check_jwk_fields(&jwk)
}

/// Checks that a JSON Web Key has the fields that its type needs.
pub fn check_jwk_fields(jwk: &Object) -> Result<(), &'static str> {
    let required: &[&str] = match jwk.get("kty").and_then(Value::as_str) {
        Some("RSA") => &["n", "e"],
        Some("EC") => &["crv", "x", "y"],
        Some("OKP") => &["crv", "x"],
        Some("oct") => &["k"],
        _ => return Err("could not load JWK, likely not a valid key"),
    };
    let complete = required.iter().all(|name| {
        let value = jwk.get(*name).and_then(Value::as_str);
        value.is_some_and(|value| !value.is_empty())
    });
    if complete {
        Ok(())
    } else {
        Err("could not load JWK, likely not a valid key")
    }
}

fn check_pem(pair: &Object) -> Result<(), Violations> {
    if halves(pair) == [None, None] {
        return Err(Violations::entity(
            "need to supply a PEM formatted public and/or private key.",
        ));
    }
    check_pem_pair(pair).map_err(|wrong| Violations::field("pem", wrong))
}

fn halves(pair: &Object) -> [Option<&str>; 2] {
    ["private_key", "public_key"].map(|name| {
        let text = pair.get(name).and_then(Value::as_str);
        text.filter(|text| !text.is_empty())
    })
}

/// Checks that the keys in a [`PemPair`] can be loaded and belong together.
pub fn check_pem_pair(pair: &Object) -> Result<(), &'static str> {
    let [private, public] = halves(pair);
    let wrong = match (private, public) {
        (Some(text), _) | (_, Some(text)) if is_reference(text) => return Ok(()),
        (_, Some(public)) if !pem::is_public_key(public) => "could not load public key",
        (Some(private), _) if !pem::is_private_key(private) => "could not load private key",
        (Some(private), Some(public))
            if pem::public_key(public).is_some_and(|key| !pem::is_key_of(private, &key)) =>
        {
            "public key does not match private key"
        }
        _ => return Ok(()),
    };
    Err(wrong)
}
