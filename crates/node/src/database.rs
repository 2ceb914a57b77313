//! The PostgreSQL database that nodes share, with `database = postgres`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use troop_plugin::Services;
use troop_settings::{Settings, files};
use troop_store::postgres::{
    DatabaseLogin, LoginSource, PostgresHealth, PostgresOptions, PostgresStore, PostgresTls,
};
use troop_store::{EmbeddedStore, StoreError};

use crate::{StartError, options};

/// Directory in the prefix for the node's copy. Separate from the embedded store, so that changing
/// `database` doesn't mix their rows.
pub const DIRECTORY: &str = "postgres";
/// How often the node compares the time for which it is refused with `pg_max_refusal`.
const REFUSAL_CHECKS: Duration = Duration::from_secs(1);

/// The configured database. Nodes have a copy, commands don't. Connects when it is used.
pub fn connect(
    settings: &Settings,
    copy: Option<Arc<EmbeddedStore>>,
) -> Result<PostgresStore, StartError> {
    let former = settings.path("data");
    if copy.is_some() && EmbeddedStore::exists(&settings.prefix) {
        tracing::warn!(path = %former.display(), "an embedded store is no longer used, and may \
            contain unencrypted credentials; delete it if you don't need it");
    }
    let server = PostgresOptions {
        host: settings.pg_host.clone(),
        port: settings.pg_port,
        user: settings.pg_user.clone(),
        password: settings.pg_password.clone(),
        database: settings.pg_database.clone(),
        schema: settings.pg_schema.clone(),
        tls: tls(settings, settings.pg_ssl, settings.pg_ssl_verify)?,
        timeout: Duration::from_millis(settings.pg_timeout.into()),
        encryption: options::encryption(settings)?,
    };
    let replica = match &settings.pg_ro_host {
        None => None,
        Some(host) => {
            let verify = settings.pg_ro_ssl_verify.unwrap_or(settings.pg_ssl_verify);
            let timeout = settings.pg_ro_timeout.unwrap_or(settings.pg_timeout);
            let DatabaseLogin { user, password } = replica_login(settings);
            let database = settings.pg_ro_database.as_ref();
            let schema = settings.pg_ro_schema.as_ref();
            Some(PostgresOptions {
                host: host.clone(),
                port: settings.pg_ro_port.unwrap_or(server.port),
                user,
                password,
                database: database.unwrap_or(&server.database).clone(),
                schema: schema.or(server.schema.as_ref()).cloned(),
                tls: tls(
                    settings,
                    settings.pg_ro_ssl.unwrap_or(settings.pg_ssl),
                    verify,
                )?,
                timeout: Duration::from_millis(timeout.into()),
                encryption: server.encryption.clone(),
            })
        }
    };
    Ok(PostgresStore::new(&server, replica.as_ref(), copy)?)
}

/// Makes a node read its user and password again from the sources of these settings whenever
/// PostgreSQL refuses them.
pub fn renew_refused_logins(store: &PostgresStore, settings: &Settings) {
    store.read_logins_from(
        login_source(settings.clone(), primary_login),
        login_source(settings.clone(), replica_login),
    );
}

/// Makes authentication fail closed whenever PostgreSQL has refused the node for more than `limit`.
pub async fn limit_refusal(health: Arc<PostgresHealth>, services: Arc<Services>, limit: Duration) {
    loop {
        tokio::time::sleep(REFUSAL_CHECKS).await;

        let is_exceeded = health.refused_for() > limit;
        let was_exceeded = services
            .misses_revocations
            .swap(is_exceeded, Ordering::Relaxed);
        if is_exceeded && !was_exceeded {
            tracing::error!(
                "PostgreSQL has refused this node for pg_max_refusal; consumers get 503, because \
                 their credentials may have been revoked"
            );
        }
    }
}

/// Uses the logins of reloaded settings. Returns a warning for each that doesn't work. Blocks.
pub fn reload_logins(store: &PostgresStore, settings: &Settings) -> Vec<String> {
    renew_refused_logins(store, settings);

    let errors = store.change_logins(primary_login(settings), replica_login(settings));
    let warnings = errors.into_iter().map(|error| {
        tracing::warn!(%error, "cannot use the new login for PostgreSQL yet");
        format!("the node keeps its former login until PostgreSQL refuses that: {error}")
    });
    warnings.collect()
}

fn login_source(settings: Settings, login: fn(&Settings) -> DatabaseLogin) -> LoginSource {
    Arc::new(move || {
        let (read, errors) = match settings.read_again() {
            Ok((read, errors)) => (Some(read), errors),
            Err(errors) => (None, errors),
        };
        if !errors.0.is_empty() {
            tracing::warn!(%errors, "errors in the settings while looking for a new login");
        }
        read.as_ref().map(login)
    })
}

fn primary_login(settings: &Settings) -> DatabaseLogin {
    DatabaseLogin {
        user: settings.pg_user.clone(),
        password: settings.pg_password.clone(),
    }
}

fn replica_login(settings: &Settings) -> DatabaseLogin {
    let primary = primary_login(settings);
    DatabaseLogin {
        user: settings.pg_ro_user.clone().unwrap_or(primary.user),
        password: settings.pg_ro_password.clone().or(primary.password),
    }
}

/// Whether there is a copy of the configuration, with which a node can start if the database isn't
/// available.
pub fn has_copy(settings: &Settings) -> Result<bool, StoreError> {
    let directory = settings.path(DIRECTORY);
    if !EmbeddedStore::exists(&directory) {
        return Ok(false);
    }
    match EmbeddedStore::open(&directory) {
        // a node only runs if it had a configuration
        Err(StoreError::InUse { .. }) => Ok(true),
        opened => Ok(opened?.position()?.is_some()),
    }
}

/// Makes a stopped node give up its copy, and take the database's configuration at its next start.
/// A running node keeps its own.
pub fn forget_copy(settings: &Settings) -> Result<(), StoreError> {
    let directory = settings.path(DIRECTORY);
    if !EmbeddedStore::exists(&directory) {
        return Ok(());
    }
    match EmbeddedStore::open(&directory) {
        Err(StoreError::InUse { .. }) => Ok(()),
        opened => opened?.forget_position(),
    }
}

fn tls(settings: &Settings, encrypt: bool, verify: bool) -> Result<PostgresTls, StartError> {
    if !encrypt {
        return Ok(PostgresTls::Off);
    }
    if !verify {
        return Ok(PostgresTls::Unverified);
    }
    let entries = settings.lua_ssl_trusted_certificate.iter();
    let authorities = entries.filter(|entry| *entry != "system").map(|entry| {
        files::pem(entry)
            .map_err(|error| StartError::Settings(format!("lua_ssl_trusted_certificate: {error}")))
    });
    let authorities: Vec<String> = authorities.collect::<Result<_, _>>()?;
    Ok(PostgresTls::Verified(authorities.join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_replica_has_the_settings_of_the_primary() {
        let settings = [("database", "postgres"), ("pg_ro_host", "replica")];
        let settings = Settings::from_pairs(&settings).expect("good settings");
        assert!(connect(&settings, None).is_ok());
    }
}
