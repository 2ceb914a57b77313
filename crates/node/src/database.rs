//! The PostgreSQL database that nodes share, with `database = postgres`.

use std::sync::Arc;
use std::time::Duration;

use troop_settings::{Settings, files};
use troop_store::postgres::{PostgresOptions, PostgresStore, PostgresTls};
use troop_store::{EmbeddedStore, StoreError};

use crate::{StartError, options};

/// Directory in the prefix for the node's copy. Separate from the embedded store, so that changing
/// `database` doesn't mix their rows.
pub const DIRECTORY: &str = "postgres";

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
            let user = settings.pg_ro_user.as_ref();
            let password = settings.pg_ro_password.as_ref();
            let database = settings.pg_ro_database.as_ref();
            let schema = settings.pg_ro_schema.as_ref();
            Some(PostgresOptions {
                host: host.clone(),
                port: settings.pg_ro_port.unwrap_or(server.port),
                user: user.unwrap_or(&server.user).clone(),
                password: password.or(server.password.as_ref()).cloned(),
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
