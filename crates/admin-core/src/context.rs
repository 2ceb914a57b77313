//! The node, as endpoints see it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use serde_json::Value;
use troop_authority::replication::Replication;
use troop_authority::{Authority, ChangeOrigin, WriteConcern, validate_limited};
pub use troop_catalog::Schemas;
use troop_catalog::history::ChangeHistory;
use troop_catalog::{Catalog, Change, Row, WriteError};
use troop_plugin::{Descriptor, Services};
use troop_routing::balancer::upstream_health::UpstreamHealth;
use troop_settings::Settings;
use troop_settings::files::SettingCertificate;
use troop_settings::value::Database;
use troop_store::postgres::CommandTable;
use uuid::Uuid;

use crate::access::{AccessControl, AdminAccessOptions};
use crate::allowed_callers::AllowedCallers;
use crate::audit::AuditLog;
use crate::changes::groups::ChangeGroups;
use crate::consistency::Consistency;
use crate::log_levels::LogLevels;
use crate::peers::Peers;
use crate::running_node::RunningNode;
use crate::running_ttls;

/// The compatible Kong version. Clients such as decK depend on it.
pub const KONG_VERSION: &str = "3.10.0";
/// Troop's version.
pub const TROOP_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The node, as the Admin API sees it.
pub struct AdminContext {
    pub node: NodeIdentity,
    pub options: AdminOptions,
    /// The plugins that can be configured.
    pub plugins: Vec<&'static Descriptor>,
    pub schemas: Schemas,
    /// Access to plugins' state.
    pub services: Arc<Services>,
    pub catalog: Arc<ArcSwap<Catalog>>,
    /// Decides all changes of the configuration.
    pub authority: Arc<dyn Authority>,
    /// Past changes.
    pub history: Arc<dyn ChangeHistory>,
    pub groups: Arc<ChangeGroups>,
    pub audit: Arc<AuditLog>,
    /// Carries requests to the other members.
    pub peers: Arc<dyn Peers>,
    pub consistency: Arc<dyn Consistency>,
    /// Set on a member of a cluster, for `/cluster` and for the steps of joining.
    pub cluster: Option<Arc<Replication>>,
    /// Set on a node with PostgreSQL.
    pub database: Option<Arc<CommandTable>>,
    /// 32 hexadecimal digits that identify the configuration of a node without a database.
    pub configuration_hash: ArcSwap<String>,
    /// The same for the configured document, when it was last read. `None` if there is none.
    pub file_hash: ArcSwapOption<String>,
    /// Held while a declarative configuration is loaded.
    pub loading: tokio::sync::Mutex<()>,
    pub health: Arc<dyn UpstreamHealth>,
    pub log_levels: Arc<dyn LogLevels>,
    pub running: Arc<dyn RunningNode>,
}

/// The node's identity and settings.
#[derive(Clone, Debug)]
pub struct NodeIdentity {
    pub id: Uuid,
    pub hostname: String,
    /// The commit that the program was built from, if it is known. The program sets it.
    pub commit: Option<&'static str>,
    /// The current settings for `GET /`, without secrets.
    pub configuration: Arc<ArcSwap<Value>>,
    /// The certificates in the settings, as last loaded. Their files may have changed since.
    pub certificates: Arc<ArcSwap<Vec<SettingCertificate>>>,
    pub last_reload_failed: Arc<AtomicBool>,
}

impl NodeIdentity {
    pub fn of(settings: &Settings, id: Uuid) -> Self {
        Self {
            id,
            hostname: troop_runtime::services::hostname(),
            commit: None,
            configuration: Arc::new(ArcSwap::from_pointee(configuration(settings))),
            certificates: Arc::new(ArcSwap::from_pointee(settings.certificates())),
            last_reload_failed: Arc::default(),
        }
    }

    /// The setting `node_name`, or the host name.
    pub fn name(&self) -> String {
        let configuration = self.configuration.load();
        let name = configuration["node_name"].as_str();
        name.unwrap_or(&self.hostname).to_owned()
    }
}

/// The settings for `GET /`. Kong's clients (decK, Kong Ingress Controller) check `database` to
/// find out whether they can write through the Admin API, and only know `postgres`.
pub fn configuration(settings: &Settings) -> Value {
    let mut shown = settings.as_json();
    if settings.database != Database::Off {
        shown.insert("database".to_owned(), Database::Postgres.as_str().into());
    }
    shown.insert("troop_store".to_owned(), settings.database.as_str().into());
    let file = settings.given_file().map(|file| file.display().to_string());
    shown.extend(file.map(|file| ("troop_settings_file".to_owned(), Value::from(file))));
    Value::Object(shown)
}

/// Settings of the Admin API.
#[derive(Clone, Debug)]
pub struct AdminOptions {
    /// `database = off`: only `/config` and `troop reload` can change the configuration.
    pub dbless: bool,
    /// Where such a node remembers when its API keys expire. `None` if it has no data directory.
    pub ttl_file: Option<PathBuf>,
    /// Whether a controller runs, whose entities the Admin API must not change.
    pub respects_owners: bool,
    /// Maximum size of a request body, in bytes (`nginx_admin_client_max_body_size`).
    pub max_body: usize,
    /// Whether to send `Server` (`headers` contains `server_tokens` or `Server`).
    pub server_header: bool,
    /// Whether to send `X-Kong-Admin-Latency`.
    pub latency_header: bool,
    /// Timeout for clients: for a request on an open connection, complete headers, each part of the
    /// body, and reading the response.
    pub client_timeout: Duration,
    /// Maximum number of open connections to each API.
    pub connections: usize,
    pub callers: AllowedCallers,
    /// Users and their tokens.
    pub access: Arc<AccessControl>,
}

impl Default for AdminOptions {
    fn default() -> Self {
        Self {
            dbless: false,
            ttl_file: None,
            respects_owners: false,
            max_body: 10 << 20,
            server_header: true,
            latency_header: true,
            client_timeout: Duration::from_secs(60),
            connections: 1024,
            callers: AllowedCallers::default(),
            access: Arc::default(),
        }
    }
}

impl AdminOptions {
    pub fn of(settings: &Settings) -> Self {
        Self {
            dbless: settings.database == Database::Off,
            ttl_file: Some(settings.path(running_ttls::FILE)),
            respects_owners: settings.ingress_controller,
            max_body: match settings.nginx_admin_client_max_body_size.0 {
                0 => usize::MAX,
                bytes => usize::try_from(bytes).unwrap_or(usize::MAX),
            },
            server_header: settings.headers.server,
            latency_header: settings.headers.admin_latency,
            callers: AllowedCallers::of(settings),
            access: Arc::new(AccessControl::new(AdminAccessOptions::of(settings))),
            ..Self::default()
        }
    }
}

impl AdminContext {
    /// The same node with another configuration.
    pub fn with_catalog(
        &self,
        catalog: Arc<ArcSwap<Catalog>>,
        authority: Arc<dyn Authority>,
    ) -> Self {
        Self {
            node: self.node.clone(),
            // A change that is only tried must not start or end a `ttl`.
            options: AdminOptions {
                ttl_file: None,
                ..self.options.clone()
            },
            plugins: self.plugins.clone(),
            schemas: self.schemas.clone(),
            services: Arc::clone(&self.services),
            catalog,
            authority,
            history: Arc::clone(&self.history),
            groups: Arc::default(),
            audit: Arc::default(),
            peers: Arc::clone(&self.peers),
            consistency: Arc::clone(&self.consistency),
            cluster: self.cluster.clone(),
            database: self.database.clone(),
            configuration_hash: ArcSwap::new(self.configuration_hash.load_full()),
            file_hash: ArcSwapOption::new(self.file_hash.load_full()),
            loading: tokio::sync::Mutex::default(),
            health: Arc::clone(&self.health),
            log_levels: Arc::clone(&self.log_levels),
            running: Arc::clone(&self.running),
        }
    }

    /// Replaces the whole configuration of a node without a database, for a reload. The caller must
    /// hold `loading`.
    pub async fn replace(
        &self,
        rows: Vec<Arc<Row>>,
        hash: String,
        origin: ChangeOrigin,
    ) -> Result<(), WriteError> {
        let change = self.replacement(rows).await?;
        self.authority
            .decide(change, origin, WriteConcern::default())
            .await?;
        self.configuration_hash.store(Arc::new(hash));
        Ok(())
    }

    /// The change that puts a document's rows into effect on a node without a database. The `ttl`
    /// of a key that the node has had before doesn't start again. The caller must hold `loading`.
    pub async fn replacement(&self, mut rows: Vec<Arc<Row>>) -> Result<Change, WriteError> {
        let Some(path) = self.options.ttl_file.clone() else {
            return Ok(Change::Replace(rows));
        };

        self.validate(move |_, _| {
            running_ttls::resume(&path, &mut rows).map_err(|error| {
                tracing::error!(%error, "cannot load the declarative configuration");
                WriteError::database()
            })?;
            Ok(Change::Replace(rows))
        })
        .await
    }

    /// Validates something on another thread, so that other requests don't wait.
    pub async fn validate<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Catalog, &schema::ValidationContext) -> Result<T, WriteError>
        + Send
        + 'static,
    ) -> Result<T, WriteError> {
        validate_limited(self.catalog.load_full(), &self.schemas, work).await
    }
}
