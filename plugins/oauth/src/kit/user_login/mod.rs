//! Users' own accounts at MCP servers. `user-login` sends their tokens, and the page of
//! `ai-mcp-oauth2` connects and disconnects them.

pub mod config;
mod provider;
mod renewal;
pub mod row;

use std::num::NonZeroUsize;
use std::sync::Arc;

use schema::Violations;
use troop_kit::worker_cache::{WorkerCache, WorkerResults};
use troop_model::Service;
use troop_plugin::exchange::host_with_port;
use troop_plugin::{Env, Services};
use troop_runtime::services::entities::{ClaimError, EntityError};
use troop_runtime::shared_results::SharedResults;
use uuid::Uuid;

use crate::kit::session::SessionKey;
use config::Config;
use provider::ServerProvider;
use row::UserTokens;

/// Maximum number of renewals whose result a plugin remembers.
const MAX_RENEWALS: NonZeroUsize = NonZeroUsize::new(4096).expect("not zero");
const LINK_PURPOSE: &str = "user-login link";

thread_local! {
    static OPENED: WorkerResults<Arc<UserTokens>> = WorkerResults::default();
}

/// The plugin `user-login`.
pub struct UserLogin(pub Arc<Connector>);

pub struct Connector {
    /// ID of the plugin row.
    pub id: Uuid,
    pub route: Uuid,
    pub resource: String,
    pub provider: ServerProvider,
    /// The first key encrypts, and all of them decrypt.
    keys: Vec<SessionKey>,
    opened: WorkerCache<Arc<UserTokens>>,
    renewals: SharedResults<Result<Arc<UserTokens>, ConnectionError>>,
    services: Arc<Services>,
}

/// One user's account at one server.
#[derive(Clone)]
pub struct Account {
    /// The ID of its row.
    id: Uuid,
    user: Arc<str>,
    pub server: String,
}

/// Why there is no token for a user.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error("the user must connect their account")]
    Missing,
    #[error("the server's identity provider has failed: {0}")]
    Provider(String),
    #[error("cannot store the connection: {0}")]
    Storage(#[from] EntityError),
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error("another request has tried to refresh the token, without a result")]
    NotRenewed,
}

impl Connector {
    pub fn new(config: Config, env: &Env) -> Result<Self, Violations> {
        Ok(Self {
            id: env.id,
            route: env.route.unwrap_or_default(),
            provider: ServerProvider::new(&config, &env.services)?,
            keys: config
                .secrets
                .iter()
                .map(|own| SessionKey::new(own))
                .collect(),
            resource: config.resource.0,
            opened: WorkerCache::new(&OPENED),
            renewals: SharedResults::new(MAX_RENEWALS),
            services: Arc::clone(&env.services),
        })
    }

    /// Whether this node can connect accounts and refresh their tokens.
    pub fn can_store(&self) -> bool {
        self.services.can_change_entities()
    }

    /// The row's ID depends on everything that gets its tokens. So after a change of the server's
    /// URL or the provider, no token of the former ones is found.
    pub fn account(&self, user: &Arc<str>, service: &Service) -> Account {
        let host = host_with_port(&service.host, service.port, &service.protocol);
        let path = service.path.as_deref().unwrap_or_default();
        let server = format!("{}://{host}{path}", service.protocol);

        let name = [&self.resource, &self.provider.identity, &server, &**user].join("\n");
        Account {
            id: Uuid::new_v5(&self.route, name.as_bytes()),
            user: Arc::clone(user),
            server,
        }
    }

    /// A value for a link that says whom it is for. It grants nothing, and reveals nothing.
    pub fn link_for(&self, user: &str) -> String {
        self.keys[0].seal(LINK_PURPOSE, &user)
    }

    /// Whom a link is for, if this plugin has made it.
    pub fn user_of_link(&self, link: &str) -> Option<String> {
        self.keys
            .iter()
            .find_map(|key| key.open(LINK_PURPOSE, link))
    }
}
