//! Whether this node follows other nodes, and whether it accepts followers. Troop's own settings
//! and those of Kong's hybrid mode lead to the same two views, [`Following`] and
//! [`AcceptedFollowers`], so that no other code has to tell them apart.
//!
//! The views contain settings as they were written, and creating them reads no file. The module
//! `credentials` of the crate `troop-followers` loads what they refer to.

mod check;

use std::collections::BTreeMap;
use std::time::Duration;

use schema::host::HostPort;

use crate::value::{ClusterMtls, Role};
use crate::{Listen, Listeners, Settings, files};

pub(crate) use check::check;

/// The name for which `hybrid gen_cert` creates its certificate, and which data planes ask for with
/// `cluster_mtls = shared`.
pub const SHARED_SERVER_NAME: &str = "kong_clustering";

/// The port of `cluster_control_plane` if it has none. Kong puts the setting into a `wss://` URL.
const DEFAULT_CONTROL_PLANE_PORT: u16 = 443;

/// What a follower may do. Its credential decides that, and members enforce it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FollowerRights {
    /// It can pass admin calls on to a member, and store what its plugins create.
    ReadWrite,
    /// It can change nothing.
    ReadOnly,
}

impl FollowerRights {
    /// The setting with the secret for followers with these rights.
    pub fn setting(self) -> &'static str {
        match self {
            Self::ReadWrite => "cluster_follower_secret",
            Self::ReadOnly => "cluster_read_only_secret",
        }
    }
}

/// The entries of `cluster_follower_secret` or of `cluster_read_only_secret`.
#[derive(Clone, PartialEq, Eq)]
pub struct FollowerSecrets {
    pub rights: FollowerRights,
    entries: Vec<String>,
}

impl FollowerSecrets {
    /// The secrets or tokens, from files if the entries are paths. Errors don't contain them.
    pub fn read(&self) -> Result<Vec<String>, String> {
        files::secrets(self.rights.setting(), &self.entries)
    }
}

/// The certificates of a node in Kong's hybrid mode. Each entry is a path or PEM text.
#[derive(Clone, PartialEq, Eq)]
pub struct HybridCertificates {
    pub certificate: String,
    pub key: String,
    pub trust: HybridTrust,
}

/// Which certificates a node in Kong's hybrid mode accepts from the other side.
#[derive(Clone, PartialEq, Eq)]
pub enum HybridTrust {
    /// Only the one that it has itself.
    Shared,
    /// Those issued by these authorities. The entry `system` stands for those of the machine.
    Authorities(Vec<String>),
}

/// How a follower proves who it is, and recognizes members.
#[derive(Clone, PartialEq, Eq)]
pub enum FollowerCredentialSetting {
    Secret(FollowerSecrets),
    Certificates(HybridCertificates),
}

/// Whom a follower connects to, and as what.
#[derive(Clone, PartialEq, Eq)]
pub struct Following {
    /// Members or load balancers, each as `host:port`. There is at least one.
    pub addresses: Vec<String>,
    /// The server name for TLS. Without it, a follower asks for the host of the address.
    pub server_name: Option<String>,
    pub credential: FollowerCredentialSetting,
    /// The rights of the credential. A member finds them out by itself, so this is only for the
    /// follower's own decisions and messages.
    pub rights: FollowerRights,
    /// The labels of `cluster_dp_labels`, which the follower reports to members.
    pub labels: BTreeMap<String, String>,
}

/// Where a member accepts followers, and which ones.
#[derive(Clone, PartialEq, Eq)]
pub struct AcceptedFollowers {
    /// The only entry of `cluster_listen`. With `cluster = on`, other members connect to it too.
    pub listen: Listen,
    /// Whether `0.0.0.0` only stands for IPv4. Otherwise it includes IPv6, as `[::]` includes IPv4.
    pub is_ipv4_only: bool,
    /// An element for each of the two settings with secrets that is set.
    pub secrets: Vec<FollowerSecrets>,
    /// The certificates for data planes, which are read-only.
    pub certificates: Option<HybridCertificates>,
    /// How long a follower is still listed after it has disconnected; `None` for no limit.
    pub forget_after: Option<Duration>,
}

impl Settings {
    /// Whether this node gets its configuration from members. That includes Kong's data planes.
    pub fn is_follower(&self) -> bool {
        self.role == Role::DataPlane || !self.cluster_follow.is_empty()
    }

    /// Whether this node accepts followers. That includes Kong's control planes.
    pub fn accepts_followers(&self) -> bool {
        let is_asked_to = self.role == Role::ControlPlane || !self.follower_secrets().is_empty();
        is_asked_to && !self.is_follower()
    }

    /// Whether a limit that names no policy is shared with other nodes.
    pub fn shares_limits(&self) -> bool {
        self.cluster || self.accepts_followers() || self.is_follower()
    }

    /// Whom this node follows. With valid settings, this is `Some` if the node is a follower.
    pub fn following(&self) -> Option<Following> {
        let labels = self.cluster_dp_labels.iter();
        let labels = labels.filter_map(|label| label.split_once(':'));
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));

        if self.role == Role::DataPlane {
            let server_name = match self.cluster_mtls {
                ClusterMtls::Shared => Some(SHARED_SERVER_NAME.to_owned()),
                ClusterMtls::Pki | ClusterMtls::PkiCheckCn => self.cluster_server_name.clone(),
            };
            return Some(Following {
                addresses: vec![self.control_plane_address()],
                server_name,
                credential: FollowerCredentialSetting::Certificates(self.hybrid_certificates()?),
                rights: FollowerRights::ReadOnly,
                labels: labels.collect(),
            });
        }

        if self.cluster_follow.is_empty() {
            return None;
        }
        let secrets = self.follower_secrets().pop()?;
        Some(Following {
            addresses: self.cluster_follow.clone(),
            server_name: self.cluster_server_name.clone(),
            rights: secrets.rights,
            credential: FollowerCredentialSetting::Secret(secrets),
            labels: labels.collect(),
        })
    }

    /// Which followers this node accepts. With valid settings, this is `Some` if it accepts any.
    pub fn accepted_followers(&self) -> Option<AcceptedFollowers> {
        if !self.accepts_followers() {
            return None;
        }

        let forget_after = match self.role {
            Role::ControlPlane => Duration::from_secs(self.cluster_data_plane_purge_delay),
            Role::Traditional | Role::DataPlane => self.cluster_forget_after.0,
        };
        Some(AcceptedFollowers {
            listen: self.cluster_listen.first()?.clone(),
            is_ipv4_only: self.cluster_listen.has_ipv4_only_flag(),
            secrets: self.follower_secrets(),
            certificates: self.hybrid_certificates(),
            forget_after: (!forget_after.is_zero()).then_some(forget_after),
        })
    }

    /// The settings with secrets for followers that are set.
    pub fn follower_secrets(&self) -> Vec<FollowerSecrets> {
        let mut found = Vec::new();
        for (rights, entries) in [
            (FollowerRights::ReadWrite, &self.cluster_follower_secret),
            (FollowerRights::ReadOnly, &self.cluster_read_only_secret),
        ] {
            if !entries.is_empty() {
                let entries = entries.clone();
                found.push(FollowerSecrets { rights, entries });
            }
        }
        found
    }

    /// Whether `cluster_cert`, its key and its authorities are those of Kong's hybrid mode. In a
    /// cluster without a secret, they identify the members instead, and must never be given to a
    /// data plane.
    pub(crate) fn has_hybrid_certificates(&self) -> bool {
        let identify_members =
            self.cluster && self.cluster_secret.is_empty() && !self.cluster_insecure;
        self.role != Role::Traditional && !identify_members
    }

    fn hybrid_certificates(&self) -> Option<HybridCertificates> {
        if !self.has_hybrid_certificates() {
            return None;
        }

        let mut authorities = Vec::from_iter(self.cluster_ca_cert.clone());
        if self.role == Role::DataPlane {
            // Kong's data planes verify the control plane like any other server that they call.
            authorities.extend(self.lua_ssl_trusted_certificate.iter().cloned());
        }
        Some(HybridCertificates {
            certificate: self.cluster_cert.clone()?,
            key: self.cluster_cert_key.clone()?,
            trust: match self.cluster_mtls {
                ClusterMtls::Shared => HybridTrust::Shared,
                ClusterMtls::Pki | ClusterMtls::PkiCheckCn => HybridTrust::Authorities(authorities),
            },
        })
    }

    fn control_plane_address(&self) -> String {
        let address = &self.cluster_control_plane;
        match HostPort::parse(address) {
            Ok(HostPort { port: None, .. }) => format!("{address}:{DEFAULT_CONTROL_PLANE_PORT}"),
            _ => address.clone(),
        }
    }

    /// Turns off what a node doesn't have in its role, so that no other code needs to ask.
    pub(crate) fn apply_role(&mut self) {
        match self.role {
            Role::Traditional => {}
            Role::ControlPlane => {
                self.proxy_listen = Listeners::default();
                self.stream_listen = Listeners::default();

                // Kong's chart lists both `0.0.0.0` and `[::]`. Here, either stands for both.
                self.cluster_listen.0.dedup_by(|second, first| {
                    let is_wildcard = |listen: &Listen| listen.address.ip().is_unspecified();
                    let has_same_port = first.address.port() == second.address.port();
                    has_same_port && is_wildcard(first) && is_wildcard(second)
                });
            }
            Role::DataPlane => {
                self.admin_listen = Listeners::default();
                self.admin_gui_listen = Listeners::default();
            }
        }

        if self.is_follower() {
            self.declarative_config = None;
            self.declarative_config_string = None;
        }
    }

    /// Why a setting has no effect in this node's role, if that is so.
    pub(crate) fn why_unused_in_role(&self, name: &str) -> Option<&'static str> {
        let is_data_plane = self.role == Role::DataPlane;
        let is_control_plane = self.role == Role::ControlPlane;
        let is_off = self.texts.get(name).is_some_and(|text| text == "off");

        match name {
            "admin_listen" | "admin_gui_listen" if is_data_plane && !is_off => {
                Some("a data plane has no Admin API and no console")
            }
            "proxy_listen" | "stream_listen" if is_control_plane && !is_off => {
                Some("a control plane doesn't proxy")
            }
            "declarative_config" | "declarative_config_string" if self.is_follower() => {
                Some("a follower only serves the configuration that it gets from a member")
            }
            "cluster_control_plane" if !is_data_plane => Some("only used with role = data_plane"),
            "cluster_data_plane_purge_delay" if !is_control_plane => {
                Some("only used with role = control_plane")
            }
            "cluster_mtls" if self.role == Role::Traditional => {
                Some("only used with role = control_plane or data_plane")
            }
            "cluster_server_name" | "cluster_dp_labels" if !self.is_follower() => {
                Some("only used by followers and data planes")
            }
            "cluster_server_name" if is_data_plane && self.cluster_mtls == ClusterMtls::Shared => {
                Some("with cluster_mtls = shared, the name is always kong_clustering")
            }
            _ => None,
        }
    }
}
