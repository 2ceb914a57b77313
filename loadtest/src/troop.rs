//! Builds Troop and starts it with a configuration.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::admin::Admin;
use crate::cpu::Cpus;
use crate::documents::{Sinks, document};
use crate::equal_work::log_file::LogFile;
use crate::mcp_login;
use crate::peers::{GatewayAddresses, RunningGateway, TestBed};
use crate::scenarios::{GatewaySetup, SpecialService};
use crate::service::{ChildProcess, free_addresses};

/// The maximum time to load a large configuration, even with callgrind.
const LOADING: Duration = Duration::from_secs(900);

/// Builds the binary and returns its path.
pub fn build(profile: &str) -> Result<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.args([
        "build",
        "--package",
        "troop",
        "--bin",
        "troop",
        "--profile",
        profile,
        "--message-format",
        "json",
    ]);
    // The variable would override the profile, which changes what is measured.
    command.current_dir(root).env_remove("CARGO_INCREMENTAL");
    let built = command
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output()
        .context("cannot run cargo")?;
    ensure!(
        built.status.success(),
        "cargo build ended with {}",
        built.status
    );
    for line in String::from_utf8_lossy(&built.stdout).lines().rev() {
        let message: Value = serde_json::from_str(line).unwrap_or_default();
        if message["target"]["name"] == "troop"
            && let Some(executable) = message["executable"].as_str()
        {
            return Ok(executable.into());
        }
    }
    bail!("cargo named no executable")
}

/// Why a scenario cannot be measured.
pub enum ScenarioError {
    /// Troop does not support it.
    NotAvailable(String),
    Failed(anyhow::Error),
}

impl<E: Into<anyhow::Error>> From<E> for ScenarioError {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// A running Troop.
pub struct Troop {
    pub running: RunningGateway,
    pub admin: Admin,
    /// Where other nodes can join, if it is in a cluster.
    pub cluster: SocketAddr,
    /// The enabled plugins.
    pub plugins: Vec<&'static str>,
}

/// Where the configuration is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ConfigStore {
    /// In memory (`database = off`), loaded with `POST /config`.
    Declared,
    /// In the embedded database, loaded with `config db_import`.
    Embedded,
    /// The same, on the only node of a cluster.
    Clustered,
    /// Copied from the cluster node at this address.
    Joining(SocketAddr),
}

/// A binary, and the command under which it runs, if any.
#[derive(Clone)]
pub struct LaunchCommand {
    pub binary: PathBuf,
    pub under: Vec<String>,
    pub workers: usize,
}

impl LaunchCommand {
    pub fn new(binary: PathBuf) -> Self {
        Self {
            binary,
            under: Vec::new(),
            workers: 1,
        }
    }

    /// The same binary, which may also use the upstream's CPU.
    pub fn on_two_cpus(&self, cpus: Cpus, workers: usize) -> Self {
        let list = format!("{},{}", cpus.proxy, cpus.upstream);
        Self {
            binary: self.binary.clone(),
            under: vec!["taskset".to_owned(), "-c".to_owned(), list],
            workers,
        }
    }

    fn command(&self, settings: &[(&str, String)], arguments: &[&str]) -> Command {
        let mut words = self
            .under
            .iter()
            .map(PathBuf::from)
            .chain([self.binary.clone()]);
        let mut command = Command::new(words.next().unwrap_or_default());
        command
            .args(words)
            .args(arguments)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default());
        for (name, value) in settings {
            command.env(format!("KONG_{}", name.to_uppercase()), value);
        }
        command
    }

    /// Starts Troop with a configuration.
    pub async fn start(
        &self,
        place: &TestBed,
        setup: &GatewaySetup,
        store: ConfigStore,
    ) -> Result<Troop, ScenarioError> {
        // `user-login` needs a database.
        let store = match setup.service {
            Some(SpecialService::McpUserLogin) => ConfigStore::Embedded,
            _ => store,
        };
        let [http, h2c, https, tcp, admin, cluster] = free_addresses()?;
        let folder = place.folder("troop")?;
        let mut settings = vec![
            ("prefix", folder.join("prefix").display().to_string()),
            ("nginx_worker_processes", self.workers.to_string()),
            (
                "proxy_listen",
                format!(
                    "{http} reuseport backlog=16384, {h2c} http2, {https} http2 ssl reuseport \
                        backlog=16384"
                ),
            ),
            ("admin_listen", admin.to_string()),
            ("status_listen", "off".to_owned()),
            ("admin_gui_listen", "off".to_owned()),
            (
                "database",
                if store == ConfigStore::Declared {
                    "off"
                } else {
                    "embedded"
                }
                .to_owned(),
            ),
            ("nginx_admin_client_max_body_size", "256m".to_owned()),
            ("ssl_cert", place.certificate.display().to_string()),
            ("ssl_cert_key", place.key.display().to_string()),
            ("log_level", "warn".to_owned()),
        ];
        let sinks = place.sinks(&folder);
        let file = folder.join("kong.json");
        if setup.service == Some(SpecialService::Tcp) {
            settings.push(("stream_listen", tcp.to_string()));
        }
        if setup.on_actix_web {
            settings.push(("proxy_workers", "actix-web".to_owned()));
        }
        // too many entities for `POST /config`
        let from_file = store != ConfigStore::Declared || setup.consumers >= 50_000;
        if from_file {
            fs::write(
                &file,
                document(
                    setup,
                    setup.plugins,
                    place.upstream,
                    place.live.address,
                    &sinks,
                )
                .to_string(),
            )?;
        }
        if store == ConfigStore::Declared {
            settings.extend(from_file.then(|| ("declarative_config", file.display().to_string())));
        } else if let ConfigStore::Joining(seed) = store {
            settings.push(("cluster_seeds", seed.to_string()));
        } else {
            fs::create_dir_all(folder.join("prefix"))?;
            let import = Self::new(self.binary.clone())
                .command(
                    &settings,
                    &["config", "db_import", &file.display().to_string()],
                )
                .output()?;
            if !import.status.success() {
                return Err(ScenarioError::NotAvailable(
                    String::from_utf8_lossy(&import.stderr).trim().to_owned(),
                ));
            }
        }
        if let ConfigStore::Clustered | ConfigStore::Joining(_) = store {
            let of_cluster = [
                ("cluster", "on".to_owned()),
                ("cluster_insecure", "on".to_owned()),
                ("cluster_listen", cluster.to_string()),
            ];
            settings.extend(of_cluster);
        }
        let mut service = ChildProcess::start(
            "troop",
            &mut self.command(&settings, &["start"]),
            place.cpus.proxy,
            &folder,
        )?;
        service.listens(http).await?;
        service.listens(admin).await?;
        let mut admin = Admin::new(admin);
        let plugins = chosen(setup, &admin.plugins().await?)?;
        if !from_file {
            load(&mut admin, setup, &plugins, place, &sinks).await?;
        }
        if setup.service == Some(SpecialService::McpUserLogin) {
            mcp_login::connect_account(http).await?;
        }
        let listeners = GatewayAddresses {
            http,
            h2c: Some(h2c),
            https: Some(https),
            tcp: Some(tcp),
        };
        Ok(Troop {
            running: RunningGateway {
                listeners,
                pid: Some(service.id()),
                log: plugins
                    .contains(&"file-log")
                    .then(|| LogFile::new(sinks.file)),
                _service: Some(service),
            },
            admin,
            cluster,
            plugins,
        })
    }
}

/// Loads the configuration of a scenario.
pub async fn load(
    admin: &mut Admin,
    setup: &GatewaySetup,
    plugins: &[&str],
    place: &TestBed,
    sinks: &Sinks,
) -> Result<(), ScenarioError> {
    let document = document(setup, plugins, place.upstream, place.live.address, sinks);
    let loading = tokio::time::timeout(LOADING, admin.call("POST", "/config", &document)).await;
    let reply = loading.context("POST /config does not answer")??;
    match reply.status {
        201 => Ok(()),
        400 => Err(ScenarioError::NotAvailable(format!(
            "POST /config: 400 {}",
            reply.body
        ))),
        status => Err(anyhow::anyhow!("POST /config: {status} {}", reply.body).into()),
    }
}

/// The plugins of a scenario that the gateway has.
pub fn chosen(
    setup: &GatewaySetup,
    available: &[String],
) -> Result<Vec<&'static str>, ScenarioError> {
    let (there, missing): (Vec<&str>, Vec<&str>) = setup
        .plugins
        .iter()
        .partition(|plugin| available.iter().any(|name| name == **plugin));
    if !missing.is_empty() && (!setup.lenient || there.is_empty()) {
        return Err(ScenarioError::NotAvailable(format!(
            "no plugin {}",
            missing.join(", ")
        )));
    }
    Ok(there)
}

/// Version and size in MB of a binary.
pub fn facts(binary: &Path) -> Result<(String, f64)> {
    let version = Command::new(binary).args(["version", "--all"]).output()?;
    if !version.status.success() {
        bail!("{} version ended with {}", binary.display(), version.status);
    }
    let text = String::from_utf8_lossy(&version.stdout)
        .lines()
        .next()
        .unwrap_or_default()
        .to_owned();
    Ok((text, fs::metadata(binary)?.len() as f64 / 1e6))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_plugins_are_an_error_unless_the_scenario_is_lenient() {
        let available = ["key-auth".to_owned(), "file-log".to_owned()];
        let setup = GatewaySetup {
            routes: 0,
            consumers: 0,
            plugins: &["key-auth"],
            lenient: false,
            service: None,
            on_actix_web: false,
            like_peers: false,
        };
        assert_eq!(chosen(&setup, &available).ok(), Some(vec!["key-auth"]));
        let setup = GatewaySetup {
            plugins: &["key-auth", "jwt"],
            ..setup
        };
        assert!(matches!(chosen(&setup, &available),
                Err(ScenarioError::NotAvailable(why)) if why == "no plugin jwt"));
        let setup = GatewaySetup {
            plugins: &["statsd", "file-log"],
            lenient: true,
            ..setup
        };
        assert_eq!(chosen(&setup, &available).ok(), Some(vec!["file-log"]));
        let setup = GatewaySetup {
            plugins: &["statsd"],
            ..setup
        };
        assert!(chosen(&setup, &available).is_err());
    }
}
