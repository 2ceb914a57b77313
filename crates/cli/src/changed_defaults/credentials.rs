//! Changed defaults about when credentials end.

use schema::references::contains_reference;
use troop_catalog::expired::has_expiring_keys;
use troop_plugin::entities::ENTITIES;
use troop_settings::value::Database;

use super::{ChangedDefault, Gateway};

pub(super) const DEFAULTS: &[ChangedDefault] = &[
    ChangedDefault {
        name: "token-times",
        behavior: "jwt checks the claims exp and nbf whenever a token has them.",
        step: "Issue current tokens, or set config.ignore_token_times.",
        affected: plugins_with_optional_times,
    },
    ChangedDefault {
        name: "ended-sessions",
        behavior: "A session ends when its stored credential is deleted, changed or expired.",
        step: "Expect users to log in again after a credential was rotated.",
        affected: |gateway| gateway.plugins_where(&["session"], |_| true),
    },
    ChangedDefault {
        name: "declared-ttl",
        behavior: "The ttl of an API key doesn't start again when a node loads its file again.",
        step: "Raise or remove the ttl of a key that must stay valid, or give it expires_at.",
        affected: declared_keys_that_expire,
    },
    ChangedDefault {
        name: "refused-nodes",
        behavior: "A node that PostgreSQL has refused for pg_max_refusal responds to consumers \
            with 503.",
        step: "Before you change the password, give it in pg_password_file or a vault, or set \
            pg_max_refusal to 0.",
        affected: fixed_database_password,
    },
];

fn plugins_with_optional_times(gateway: &Gateway<'_>) -> Vec<String> {
    gateway.plugins_where(&["jwt"], |plugin| {
        let required = plugin.config["claims_to_verify"].as_array();
        let requires_both = required.is_some_and(|claims| claims.len() == 2);
        !requires_both && plugin.config["ignore_token_times"].is_null()
    })
}

fn declared_keys_that_expire(gateway: &Gateway<'_>) -> Vec<String> {
    if gateway.settings.database != Database::Off {
        return Vec::new();
    }

    let kinds = ENTITIES.iter().filter(|entity| has_expiring_keys(entity));
    kinds
        .flat_map(|entity| gateway.entities_where(entity.name, |row| row.expires().is_some()))
        .collect()
}

/// A running node can only get a new password from a file or a vault.
fn fixed_database_password(gateway: &Gateway<'_>) -> Vec<String> {
    let settings = gateway.settings;
    if settings.database != Database::Postgres || settings.is_set("pg_max_refusal") {
        return Vec::new();
    }

    let is_literal = |name: &&str| std::env::var(name).is_ok_and(|text| !contains_reference(&text));
    let variables = ["TROOP_PG_PASSWORD", "KONG_PG_PASSWORD"].into_iter();
    variables
        .filter(is_literal)
        .map(|_| "setting pg_password".to_owned())
        .collect()
}
