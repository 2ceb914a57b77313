//! Files that settings refer to or that a node creates: certificates, templates, the prefix and the
//! node's ID.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use base64::Engine;
use serde::{Deserialize, Serialize};
use troop_model::pem::Leaf;
use uuid::Uuid;

use crate::value::{CipherSuite, LogTarget};
use crate::vaults::VAULT_SETTINGS;
use crate::{Settings, TABLE};

/// Shorter secrets could be guessed from a recorded handshake or a copy of the store.
const MIN_SECRET: usize = 32;

/// TLS versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TlsVersions {
    pub tls12: bool,
    pub tls13: bool,
}

/// Custom templates for error bodies. Two `%s` are replaced by the message and the request ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErrorTemplates {
    pub html: Option<String>,
    pub json: Option<String>,
    pub xml: Option<String>,
    pub plain: Option<String>,
}

/// The PEM text of a certificate or key: from a file, or the setting itself, which can be
/// base64-encoded.
pub fn pem(entry: &str) -> Result<String, String> {
    if entry.contains("-----BEGIN") {
        return Ok(entry.to_owned());
    }
    let decoded = base64::engine::general_purpose::STANDARD
        .decode(entry)
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    if let Some(text) = decoded.filter(|text| text.contains("-----BEGIN")) {
        return Ok(text);
    }
    match std::fs::read_to_string(entry) {
        Ok(text) => Ok(text),
        // the entry may be a key, so it is only shown if it looks like a path
        Err(_) if entry.len() > 255 || entry.contains('\n') => {
            Err("neither PEM text nor an existing file".into())
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => Err(format!("no such file at {entry}")),
        Err(e) => Err(format!("could not read {entry}: {e}")),
    }
}

/// The default prefix.
pub fn default_prefix() -> PathBuf {
    if nix::unistd::geteuid().is_root() {
        return "/var/lib/troop".into();
    }
    let variables = ["XDG_DATA_HOME", "HOME"].map(|name| {
        let value = std::env::var_os(name).filter(|value| !value.is_empty());
        value.map(PathBuf::from)
    });
    match variables {
        [Some(data), _] => data.join("troop"),
        [None, Some(home)] => home.join(".local/share/troop"),
        [None, None] => "/var/lib/troop".into(),
    }
}

fn read(path: &Option<PathBuf>) -> io::Result<Option<String>> {
    path.as_ref().map(std::fs::read_to_string).transpose()
}

/// Creates a directory for files of the node, and those above it. Other users have no access,
/// whatever the umask is.
pub fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o750).create(path)
}

/// Whether an entry is probably meant as a path. Random base64 can contain `/`, but it also has
/// capital letters.
fn looks_like_path(entry: &str) -> bool {
    let is_base64 = entry.contains(|c: char| c.is_ascii_uppercase())
        && entry
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"+/=".contains(&b));
    let endings = [".key", ".pem", ".secret", ".txt"];
    entry.starts_with('/')
        || (entry.contains('/') && !is_base64)
        || endings.iter().any(|ending| entry.ends_with(ending))
}

/// Random secrets of a setting: each entry is one, or the path of a file with some. Errors don't
/// contain them.
pub(crate) fn secrets(setting: &str, entries: &[String]) -> Result<Vec<String>, String> {
    let mut secrets = Vec::new();
    for entry in entries {
        if looks_like_path(entry) || Path::new(entry).exists() {
            let text = std::fs::read_to_string(entry).map_err(|error| {
                format!(
                    "{setting}: cannot read the file: {error}; relative paths start at the working \
                        directory, and a secret that looks like a path must be in a file"
                )
            })?;
            secrets.extend(text.split_whitespace().map(str::to_owned));
        } else {
            secrets.push(entry.clone());
        }
    }
    if secrets.iter().any(|secret| secret.len() < MIN_SECRET) {
        return Err(format!(
            "{setting} must have at least {MIN_SECRET} characters; `openssl rand -hex 32` creates \
                one"
        ));
    }
    if secrets.is_empty() && !entries.is_empty() {
        return Err(format!("{setting}: the file is empty"));
    }
    Ok(secrets)
}

/// When the certificate in a setting is valid, in seconds since the Unix epoch.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SettingCertificate {
    pub setting: String,
    pub not_before: i64,
    pub not_after: i64,
}

impl Settings {
    /// The TLS versions that clients can use.
    pub fn tls_versions(&self) -> TlsVersions {
        let [tls12, tls13] = ["TLSv1.2", "TLSv1.3"]
            .map(|version| self.ssl_protocols.split_whitespace().any(|v| v == version));
        match self.ssl_cipher_suite {
            CipherSuite::Modern => TlsVersions {
                tls12: false,
                tls13: true,
            },
            _ => TlsVersions { tls12, tls13 },
        }
    }

    /// The settings with a certificate that has expired, and the day on which it did.
    pub fn expired_certificates(&self) -> Vec<(String, String)> {
        let now = time::OffsetDateTime::now_utc();
        let expired = self.certificates().into_iter().filter_map(|found| {
            let end = time::OffsetDateTime::from_unix_timestamp(found.not_after).ok()?;
            (end < now).then(|| (found.setting, end.date().to_string()))
        });
        expired.collect()
    }

    /// Reads the certificates of all settings.
    pub fn certificates(&self) -> Vec<SettingCertificate> {
        let settings = [
            ("ssl_cert", &self.ssl_cert[..]),
            ("admin_ssl_cert", &self.admin_ssl_cert[..]),
            ("admin_gui_ssl_cert", &self.admin_gui_ssl_cert[..]),
            ("status_ssl_cert", &self.status_ssl_cert[..]),
            ("client_ssl_cert", self.client_ssl_cert.as_slice()),
            ("cluster_cert", self.cluster_cert.as_slice()),
        ];
        let mut found = Vec::new();
        for (name, entries) in settings {
            // unreadable certificates are errors, which are reported elsewhere
            let leaves = entries
                .iter()
                .filter_map(|entry| Leaf::of(&pem(entry).ok()?).ok());
            found.extend(leaves.map(|leaf| SettingCertificate {
                setting: name.to_owned(),
                not_before: leaf.not_before,
                not_after: leaf.not_after,
            }));
        }
        found
    }

    /// The shared secrets of the cluster, the current one first. Errors don't contain them.
    pub fn cluster_secrets(&self) -> Result<Vec<String>, String> {
        secrets("cluster_secret", &self.cluster_secret)
    }

    /// The secrets for the keys of the store, the current one first, and whether it encrypts new
    /// data.
    pub fn encryption_secrets(&self) -> Result<(Vec<String>, bool), String> {
        let entries = &self.encryption_keys[..];
        let (entries, encrypts) = match entries {
            [first, others @ ..] if first == "plain" => (others, false),
            entries => (entries, !entries.is_empty()),
        };
        Ok((secrets("encryption_keys", entries)?, encrypts))
    }

    /// Resolves a path relative to the prefix.
    pub fn path(&self, relative: impl AsRef<Path>) -> PathBuf {
        self.prefix.join(relative)
    }

    /// The file of a log, if it is enabled.
    pub fn log_file(&self, target: &LogTarget) -> Option<PathBuf> {
        match target {
            LogTarget::Off => None,
            LogTarget::File(path) => Some(self.path(path)),
        }
    }

    /// The names and values of the settings for access logs.
    pub fn access_log_settings(&self) -> [(&'static str, &LogTarget); 5] {
        [
            ("proxy_access_log", &self.proxy_access_log),
            ("proxy_stream_access_log", &self.proxy_stream_access_log),
            ("admin_access_log", &self.admin_access_log),
            ("admin_gui_access_log", &self.admin_gui_access_log),
            ("status_access_log", &self.status_access_log),
        ]
    }

    /// The access logs that are enabled.
    pub fn access_logs(&self) -> Vec<PathBuf> {
        let logs = self.access_log_settings().into_iter();
        logs.filter_map(|(_, log)| self.log_file(log)).collect()
    }

    /// The settings file and all files that settings name, except access logs.
    pub fn named_files(&self) -> Vec<PathBuf> {
        let mut files = self.sources.files();
        for setting in TABLE.iter().filter(|s| !s.name.ends_with("_access_log")) {
            let value = self.texts.get(setting.name);
            let entries = value.map_or(setting.default, String::as_str).split(',');
            files.extend(entries.map(|entry| PathBuf::from(entry.trim())));
        }
        let of_vaults = VAULT_SETTINGS
            .iter()
            .filter_map(|s| self.texts.get(&s.name));
        files.extend(of_vaults.map(PathBuf::from));
        files.retain(|path| path.is_file());
        files
    }

    /// The file with the process ID of the node that runs in this prefix.
    pub fn pid_file(&self) -> PathBuf {
        self.path("pids/troop.pid")
    }

    /// The socket for commands to the node that runs in this prefix.
    pub fn control_socket(&self) -> PathBuf {
        self.path("control/admin.sock")
    }

    pub(super) fn error_template_paths(&self) -> [(&'static str, Option<&Path>); 4] {
        [
            ("error_template_html", self.error_template_html.as_deref()),
            ("error_template_json", self.error_template_json.as_deref()),
            ("error_template_xml", self.error_template_xml.as_deref()),
            ("error_template_plain", self.error_template_plain.as_deref()),
        ]
    }

    /// Reads the error templates.
    pub fn error_templates(&self) -> io::Result<ErrorTemplates> {
        Ok(ErrorTemplates {
            html: read(&self.error_template_html)?,
            json: read(&self.error_template_json)?,
            xml: read(&self.error_template_xml)?,
            plain: read(&self.error_template_plain)?,
        })
    }

    /// The ID of this node: the configured one, or else the one in the prefix, which is created on
    /// first use.
    pub fn persistent_node_id(&self) -> io::Result<Uuid> {
        if let Some(id) = self.kept_node_id()? {
            return Ok(id);
        }
        let id = Uuid::new_v4();
        create_directory(&self.prefix)?;
        std::fs::write(self.path("node.id"), format!("{id}\n"))?;
        Ok(id)
    }

    /// The configured or existing ID; does not create one.
    pub fn kept_node_id(&self) -> io::Result<Option<Uuid>> {
        if self.node_id.is_some() {
            return Ok(self.node_id);
        }
        let path = self.path("node.id");
        match std::fs::read_to_string(&path) {
            Ok(text) => match Uuid::try_parse(text.trim()) {
                Ok(id) => Ok(Some(id)),
                Err(_) => Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("{}: not a UUID", path.display()),
                )),
            },
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(e),
        }
    }
}
