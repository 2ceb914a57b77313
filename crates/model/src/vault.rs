//! Vaults: sources of values for `{vault://...}` references.

use schema::check::Condition;
use schema::record::Subschema;
use schema::types::{Host, HttpUrl, Id, Tags};
use schema::{Check, Entity, Record, RecordType, ValidationContext};
use serde::Deserialize;
use serde_json::Value;

/// A source of secrets and the name by which references find it.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(
    name = "vaults",
    endpoint_key = "prefix",
    cache_key = &["prefix"],
    selects_subschema("name", "vault '%s' is not installed", of_kind),
)]
#[record(important(&["name"]))]
pub struct Vault {
    #[field(auto)]
    pub id: Id,
    /// The first part of references to the vault.
    #[field(unique, not_one_of(&["env"]), matches("^[a-z][a-z%d-]-[a-z%d]+$"))]
    pub prefix: String,
    /// The kind of vault.
    // all kinds read the node's files, environment or credentials
    #[field(reaches_node)]
    pub name: String,
    /// A note for people.
    pub description: Option<String>,
    /// Configuration of the vault; its schema is that of its kind.
    #[field(subschema)]
    pub config: Value,
    #[field(auto, timestamp)]
    pub created_at: i64,
    #[field(auto, timestamp)]
    pub updated_at: i64,
    pub tags: Option<Tags>,
}

/// Configuration of a vault of the kind `env`: variables of the gateway's environment.
#[derive(Clone, Debug, Deserialize, Record)]
pub struct EnvVault {
    /// Put before the names of variables.
    #[field(matches("^[%a_][%w_]*$"))]
    pub prefix: Option<String>,
}

/// Configuration of a vault of the kind `hcv`: HashiCorp Vault, with the secrets engine KV.
#[derive(Clone, Debug, Deserialize, Record)]
pub struct HashicorpVault {
    /// `http` or `https`.
    #[field(default = "http", one_of(&["http", "https"]))]
    pub protocol: String,
    #[field(default = "127.0.0.1")]
    pub host: Host,
    #[field(default = 8200, between(0, 65535))]
    pub port: u16,
    /// Where the secrets engine is mounted.
    #[field(default = "secret")]
    pub mount: String,
    /// Version of the secrets engine.
    #[field(default = "v1", one_of(&["v1", "v2"]))]
    pub kv: String,
    pub namespace: Option<String>,
    /// How the node logs in: with `token`, with the token of its Kubernetes service account, or
    /// with an AppRole.
    #[field(default = "token", one_of(&["token", "kubernetes", "approle"]))]
    pub auth_method: String,
    #[field(referenceable, encrypted)]
    pub token: Option<String>,
    /// Vault's role for the Kubernetes service account.
    pub kube_role: Option<String>,
    /// Where the login with Kubernetes is mounted.
    #[field(optional, default = "kubernetes")]
    pub kube_auth_path: String,
    /// File with the token of the Kubernetes service account.
    #[field(optional, default = "/run/secrets/kubernetes.io/serviceaccount/token")]
    pub kube_api_token_file: String,
    /// Where the login with AppRoles is mounted.
    #[field(optional, default = "approle")]
    pub approle_auth_path: String,
    #[field(referenceable, encrypted)]
    pub approle_role_id: Option<String>,
    #[field(referenceable, encrypted)]
    pub approle_secret_id: Option<String>,
    /// File with the secret ID, instead of `approle_secret_id`.
    pub approle_secret_id_file: Option<String>,
    /// Whether the secret ID is a wrapping token, which can be used once.
    #[field(optional, default = false)]
    pub approle_response_wrapping: bool,
    /// Seconds until a secret is fetched again. Unset or 0: never.
    pub ttl: Option<u64>,
    /// Seconds before a failed fetch is retried; at least 5.
    pub neg_ttl: Option<u64>,
    /// How many seconds longer a value is used if the vault doesn't return a new one.
    pub resurrect_ttl: Option<u64>,
}

/// Configuration of a vault of the kind `aws`: AWS Secrets Manager.
#[derive(Clone, Debug, Deserialize, Record)]
pub struct AwsVault {
    /// Unset: `AWS_REGION` or `AWS_DEFAULT_REGION` in the environment.
    pub region: Option<Host>,
    /// URL of the Secrets Manager. Unset: that of the region.
    pub endpoint_url: Option<HttpUrl>,
    /// Role to assume.
    pub assume_role_arn: Option<String>,
    /// Name of the session for the assumed role.
    #[field(default = "KongVault")]
    pub role_session_name: String,
    /// URL of the Security Token Service. Unset: that of the region.
    pub sts_endpoint_url: Option<HttpUrl>,
    /// Seconds until a secret is fetched again. Unset or 0: never.
    pub ttl: Option<u64>,
    /// Seconds before a failed fetch is retried; at least 5.
    pub neg_ttl: Option<u64>,
    /// How many seconds longer a value is used if the vault doesn't return a new one.
    pub resurrect_ttl: Option<u64>,
}

/// Configuration of a vault of the kind `gcp`: Google Cloud's Secret Manager.
#[derive(Clone, Debug, Deserialize, Record)]
pub struct GcpVault {
    /// The project. References can name another one: `?project_id=name`.
    pub project_id: Option<String>,
    /// Seconds until a secret is fetched again. Unset or 0: never.
    pub ttl: Option<u64>,
    /// Seconds before a failed fetch is retried; at least 5.
    pub neg_ttl: Option<u64>,
    /// How many seconds longer a value is used if the vault doesn't return a new one.
    pub resurrect_ttl: Option<u64>,
}

/// Configuration of a vault of the kind `azure`: Azure Key Vault.
#[derive(Clone, Debug, Deserialize, Record)]
pub struct AzureVault {
    /// URL of the vault.
    pub vault_uri: HttpUrl,
    /// Client ID. Unset: `AZURE_CLIENT_ID` in the environment.
    pub client_id: Option<String>,
    /// Tenant ID. Unset: `AZURE_TENANT_ID` in the environment.
    pub tenant_id: Option<String>,
    /// The vault's region. Not needed, because `vault_uri` is.
    pub location: Option<String>,
    #[field(default = "secrets", one_of(&["secrets"]))]
    pub r#type: String,
    /// What the names of the environment variables begin with.
    #[field(default = "AZURE")]
    pub credentials_prefix: String,
    /// Seconds until a secret is fetched again. Unset or 0: never.
    pub ttl: Option<u64>,
    /// Seconds before a failed fetch is retried; at least 5.
    pub neg_ttl: Option<u64>,
    /// How many seconds longer a value is used if the vault doesn't return a new one.
    pub resurrect_ttl: Option<u64>,
}

/// An available kind of vault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum VaultKind {
    Env,
    Hashicorp,
    Aws,
    Gcp,
    Azure,
}

impl VaultKind {
    pub const ALL: [Self; 5] = [
        Self::Env,
        Self::Hashicorp,
        Self::Aws,
        Self::Gcp,
        Self::Azure,
    ];

    /// As in the field `name` of a vault.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Env => "env",
            Self::Hashicorp => "hcv",
            Self::Aws => "aws",
            Self::Gcp => "gcp",
            Self::Azure => "azure",
        }
    }

    pub fn find(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// What each way to log in to HashiCorp Vault requires.
const LOGINS: [(&str, &str); 3] = [
    ("token", "config.token"),
    ("kubernetes", "config.kube_role"),
    ("approle", "config.approle_role_id"),
];

fn of_kind(name: &str, _: &ValidationContext) -> Option<Subschema> {
    let mut checks = Vec::new();
    let config = match VaultKind::find(name)? {
        VaultKind::Env => EnvVault::record(),
        VaultKind::Hashicorp => {
            checks.extend(LOGINS.map(|(method, field)| {
                let is = Condition::eq(method);
                Check::conditional("config.auth_method", is, field, Condition::Required)
            }));
            HashicorpVault::record()
        }
        VaultKind::Aws => AwsVault::record(),
        VaultKind::Gcp => GcpVault::record(),
        VaultKind::Azure => AzureVault::record(),
    };
    Some(Subschema {
        config: Some(config),
        checks,
        ..Subschema::default()
    })
}

/// The additional schema for a kind of vault.
pub fn vault(name: &str) -> Option<Subschema> {
    of_kind(name, &ValidationContext::bare())
}
