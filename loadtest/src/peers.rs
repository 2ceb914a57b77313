//! The other gateways, the upstream of all gateways, and their configuration files.

use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};

use crate::admin::Admin;
use crate::cpu::Cpus;
use crate::documents::{ISSUER, NO_LIMIT, SECRET, Sinks};
use crate::equal_work::format::{LogSyntax, log_format};
use crate::equal_work::log_file::LogFile;
use crate::equal_work::{Job, PeerJob};
use crate::live::LiveUpstream;
use crate::llm;
use crate::load::tls::NAME;
use crate::scenarios::{CONTEXT_FORGE, ENVOY, HAPROXY, LITELLM, NGINX, PeerLoad};
use crate::service::{ChildProcess, free_addresses, program};

/// The size of a plain response body in bytes.
pub const BODY: usize = 120;
/// Files of the upstream and their sizes.
pub const FILES: [(&str, usize); 2] = [("/files/10k", 10_000), ("/files/1m", 1_000_000)];

/// The listeners of a gateway.
#[derive(Clone, Copy, Debug)]
pub struct GatewayAddresses {
    pub http: SocketAddr,
    /// HTTP/2 without TLS.
    pub h2c: Option<SocketAddr>,
    pub https: Option<SocketAddr>,
    /// Forwards bytes to the upstream.
    pub tcp: Option<SocketAddr>,
}

/// The environment of all measurements: a directory, a certificate, and the upstreams.
pub struct TestBed {
    pub directory: tempfile::TempDir,
    pub cpus: Cpus,
    pub upstream: SocketAddr,
    pub live: Rc<LiveUpstream>,
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// The certificate and the key in one file.
    pair: PathBuf,
    /// Receives UDP packets of plugins and ignores them.
    sink: UdpSocket,
    upstream_service: ChildProcess,
}

impl TestBed {
    /// Starts the upstreams. Needs a `LocalSet`.
    pub async fn prepare(cpus: Cpus) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("loadtest-").tempdir()?;
        // nginx's worker is not root, but must read files in this directory
        open_to_all(directory.path())?;
        let [certificate, key, pair] =
            ["cert.pem", "key.pem", "pair.pem"].map(|name| directory.path().join(name));
        let keys = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let signed = CertificateParams::new(vec![NAME.to_owned()])?
            .self_signed(&keys)?
            .pem();
        fs::write(&certificate, &signed)?;
        fs::write(&key, keys.serialize_pem())?;
        fs::write(&pair, format!("{signed}{}", keys.serialize_pem()))?;
        fs::create_dir(directory.path().join("files"))?;
        for (path, size) in FILES {
            fs::write(directory.path().join(&path[1..]), "x".repeat(size))?;
        }
        fs::create_dir(directory.path().join("identity"))?;
        fs::write(
            directory.path().join("identity/keys.json"),
            include_str!("../peers/identity/keys.json"),
        )?;
        let [upstream] = free_addresses()?;
        let program =
            program("nginx").context("nginx is needed as the upstream: apt-get install nginx")?;
        let values = TemplateValues::new([
            ("directory", directory.path().display().to_string()),
            ("http", upstream.to_string()),
            ("body", "x".repeat(BODY)),
        ]);
        let file = values.write(
            include_str!("../peers/upstream.conf"),
            &directory.path().join("upstream.conf"),
        )?;
        let mut command = Command::new(program);
        command.arg("-p").arg(directory.path()).arg("-c").arg(file);
        let mut service =
            ChildProcess::start("upstream", &mut command, cpus.upstream, directory.path())?;
        service.listens(upstream).await?;
        let live = Rc::new(LiveUpstream::start().await?);
        let sink = UdpSocket::bind("127.0.0.1:0")?;
        Ok(Self {
            directory,
            cpus,
            upstream,
            live,
            certificate,
            key,
            pair,
            sink,
            upstream_service: service,
        })
    }

    /// The process ID of the upstream.
    pub fn upstream_id(&self) -> u32 {
        self.upstream_service.id()
    }

    /// The destinations for logs and metrics of plugins.
    pub fn sinks(&self, folder: &Path) -> Sinks {
        let udp = self.sink.local_addr().unwrap_or(self.upstream);
        Sinks {
            http: self.upstream,
            udp,
            file: folder.join("requests.log"),
        }
    }

    /// A new directory for a process.
    pub fn folder(&self, name: &str) -> Result<PathBuf> {
        let mut number = 0;
        loop {
            let folder = self.directory.path().join(format!("{name}-{number}"));
            if !folder.exists() {
                fs::create_dir(&folder)?;
                open_to_all(&folder)?;
                return Ok(folder);
            }
            number += 1;
        }
    }
}

fn open_to_all(folder: &Path) -> Result<()> {
    use std::os::unix::fs::PermissionsExt;
    Ok(fs::set_permissions(
        folder,
        fs::Permissions::from_mode(0o755),
    )?)
}

/// The values for `{{names}}` in configuration files.
struct TemplateValues(BTreeMap<&'static str, String>);

impl TemplateValues {
    fn new(values: impl IntoIterator<Item = (&'static str, String)>) -> Self {
        Self(values.into_iter().collect())
    }

    /// Adds the values that turn on the lines for a job, or turn them into comments.
    fn add_job(&mut self, job: Option<PeerJob<'_>>, syntax: LogSyntax) {
        let kind = job.map(|job| job.job);
        let line_start = |is_used: bool| if is_used { "" } else { "# " }.to_owned();
        let job = job.filter(|peer| peer.job.writes_log());
        let format = job.map(|job| log_format(job.record, syntax));

        self.0.extend([
            ("with_log", line_start(job.is_some())),
            ("without_log", line_start(job.is_none())),
            (
                "with_policies",
                line_start(kind == Some(Job::PoliciesAndLog)),
            ),
            ("with_processor", line_start(kind == Some(Job::Processor))),
            ("with_mcp", line_start(kind == Some(Job::McpListener))),
            ("without_mcp", line_start(kind != Some(Job::McpListener))),
            ("with_llm", line_start(kind == Some(Job::TokenBudget))),
            ("log_format", format.unwrap_or_default()),
            ("issuer", ISSUER.to_owned()),
            ("secret", SECRET.to_owned()),
            ("secret_base64", BASE64_URL_SAFE_NO_PAD.encode(SECRET)),
            ("limit", NO_LIMIT.to_string()),
        ]);
    }

    /// Replaces all names in a file. A name without a value is an error.
    fn fill(&self, text: &str) -> Result<String> {
        let mut out = text.to_owned();
        for (name, value) in &self.0 {
            out = out.replace(&format!("{{{{{name}}}}}"), value);
        }
        if let Some((_, rest)) = out.split_once("{{") {
            bail!(
                "no value for {}",
                rest.split("}}").next().unwrap_or_default()
            );
        }
        Ok(out)
    }

    fn write(&self, text: &str, to: &Path) -> Result<PathBuf> {
        fs::write(to, self.fill(text)?)?;
        Ok(to.to_owned())
    }
}

/// The limits of connections in the configurations of nginx and HAProxy.
#[derive(Clone, Copy)]
pub struct PeerCapacity {
    /// nginx counts the connections to upstreams too.
    connections: usize,
    /// HAProxy only counts those of clients.
    clients: usize,
    /// The limit for the live upstream; 0 for none.
    live_limit: usize,
}

impl PeerCapacity {
    pub const USUAL: Self = Self {
        connections: 8192,
        clients: 8192,
        live_limit: 0,
    };

    /// What fits into this number of file descriptors.
    pub fn within(descriptors: usize, live_limit: usize) -> Self {
        Self {
            connections: descriptors,
            clients: descriptors / 2,
            live_limit,
        }
    }
}

/// A gateway to compare Troop with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerGateway {
    Nginx,
    Haproxy,
    Envoy,
    /// IBM's gateway for MCP.
    ContextForge,
    LiteLlm,
    /// A running Kong without a database: the addresses of its proxy and its Admin API, and its
    /// process ID. The Admin API is used to load the configuration of each scenario.
    Kong {
        proxy: SocketAddr,
        admin: Option<SocketAddr>,
        pid: Option<u32>,
    },
}

impl PeerGateway {
    /// Parses a program's name, or `kong=PROXY_URL;ADMIN_URL;PID`. The last two parts are optional.
    pub fn parse(text: &str) -> Result<Self> {
        match text.split_once('=') {
            None if text == NGINX => Ok(Self::Nginx),
            None if text == HAPROXY => Ok(Self::Haproxy),
            None if text == ENVOY => Ok(Self::Envoy),
            None if text == CONTEXT_FORGE => Ok(Self::ContextForge),
            None if text == LITELLM => Ok(Self::LiteLlm),
            Some(("kong", rest)) => {
                let mut parts = rest.split(';');
                let proxy = address(parts.next().unwrap_or_default())?;
                let admin = parts.next().map(address).transpose()?;
                Ok(Self::Kong {
                    proxy,
                    admin,
                    pid: parts.next().map(str::parse).transpose()?,
                })
            }
            _ => bail!("{text}: peers are nginx, haproxy, envoy, mcpgateway, litellm, kong=URL"),
        }
    }

    pub fn name(&self) -> &'static str {
        match self {
            Self::Nginx => NGINX,
            Self::Haproxy => HAPROXY,
            Self::Envoy => ENVOY,
            Self::ContextForge => CONTEXT_FORGE,
            Self::LiteLlm => LITELLM,
            Self::Kong { .. } => "kong",
        }
    }

    fn is_general_proxy(&self) -> bool {
        matches!(self, Self::Nginx | Self::Haproxy | Self::Envoy)
    }

    /// Whether it is started to get the requests that Troop gets.
    pub fn gets_same_requests(&self, load: PeerLoad) -> bool {
        match load {
            PeerLoad::Nothing | PeerLoad::Plain => false,
            PeerLoad::Only(name) => name == self.name(),
            PeerLoad::Same | PeerLoad::EqualWork(Job::Log) => self.is_general_proxy(),
            PeerLoad::EqualWork(Job::Processor) => *self == Self::Envoy,
            PeerLoad::EqualWork(Job::McpListener) => {
                matches!(self, Self::Envoy | Self::ContextForge)
            }
            PeerLoad::EqualWork(Job::TokenBudget) => matches!(self, Self::Envoy | Self::LiteLlm),
            // Open-source nginx can't verify a JWT without a script.
            PeerLoad::EqualWork(Job::PoliciesAndLog) => matches!(self, Self::Haproxy | Self::Envoy),
        }
    }

    /// Whether it is installed.
    pub fn installed(&self) -> bool {
        matches!(self, Self::Kong { .. }) || program(self.name()).is_some()
    }

    /// The version that it prints.
    pub fn version(&self) -> String {
        let flag = if matches!(self, Self::Envoy | Self::ContextForge) {
            "--version"
        } else {
            "-v"
        };
        let run = program(self.name()).and_then(|program| {
            // LiteLLM would otherwise download its list of prices first.
            let offline = [
                ("LITELLM_OFFLINE_MODE", "true"),
                ("LITELLM_LOCAL_MODEL_COST_MAP", "True"),
            ];
            Command::new(program).arg(flag).envs(offline).output().ok()
        });
        let text = run
            .map(|out| [out.stdout, out.stderr].concat())
            .unwrap_or_default();
        String::from_utf8_lossy(&text)
            .lines()
            .find(|line| !line.trim().is_empty())
            // Envoy starts with its own path
            .and_then(|line| line.trim().rsplit("/bin/").next())
            .unwrap_or_default()
            .to_owned()
    }

    pub async fn start(&self, place: &TestBed) -> Result<RunningGateway> {
        self.start_with(place, PeerCapacity::USUAL, None).await
    }

    pub async fn start_with(
        &self,
        place: &TestBed,
        capacity: PeerCapacity,
        job: Option<PeerJob<'_>>,
    ) -> Result<RunningGateway> {
        if let Self::Kong { proxy, pid, .. } = self {
            return Ok(RunningGateway {
                listeners: GatewayAddresses {
                    http: *proxy,
                    h2c: None,
                    https: None,
                    tcp: None,
                },
                pid: *pid,
                log: None,
                _service: None,
            });
        }
        let program =
            program(self.name()).with_context(|| format!("{} is not installed", self.name()))?;
        let [http, h2c, https, tcp] = free_addresses()?;
        let folder = place.folder(self.name())?;
        let mut values = TemplateValues::new([
            ("directory", folder.display().to_string()),
            ("certificate", place.certificate.display().to_string()),
            ("key", place.key.display().to_string()),
            ("pair", place.pair.display().to_string()),
            ("connections", capacity.connections.to_string()),
            ("clients", capacity.clients.to_string()),
            ("live_limit", capacity.live_limit.to_string()),
            ("client_key", llm::CLIENT_KEY.to_owned()),
            ("provider_key", llm::PROVIDER_KEY.to_owned()),
            ("budget", llm::BUDGET.to_string()),
        ]);
        let addresses = [
            (["http", "http_host", "http_port"], http),
            (["h2c", "h2c_host", "h2c_port"], h2c),
            (["https", "https_host", "https_port"], https),
            (["tcp", "tcp_host", "tcp_port"], tcp),
            (
                ["upstream", "upstream_host", "upstream_port"],
                place.upstream,
            ),
            (["live", "live_host", "live_port"], place.live.address),
        ];
        for ([both, host, port], address) in addresses {
            values.0.extend([
                (both, address.to_string()),
                (host, address.ip().to_string()),
                (port, address.port().to_string()),
            ]);
        }
        let mut command = Command::new(program);
        let mut log = folder.join("requests.log");
        match self {
            Self::Nginx => {
                values.add_job(job, LogSyntax::Nginx);
                let module = "/usr/lib/nginx/modules/ngx_stream_module.so";
                let comment = if Path::new(module).exists() { "" } else { "# " };
                values.0.insert("stream_module", module.to_owned());
                values.0.insert("with_streams", comment.to_owned());
                let file = values.write(
                    include_str!("../peers/nginx.conf"),
                    &folder.join("nginx.conf"),
                )?;
                command.arg("-p").arg(&folder).arg("-c").arg(file);
            }
            Self::Haproxy => {
                values.add_job(job, LogSyntax::Haproxy);
                // HAProxy opens no files for its log, so the records go to its standard output.
                log = folder.join("haproxy.log");
                let file = values.write(
                    include_str!("../peers/haproxy.cfg"),
                    &folder.join("haproxy.cfg"),
                )?;
                command.arg("-db").arg("-f").arg(file);
            }
            Self::ContextForge | Self::LiteLlm => {
                let script = match self {
                    Self::LiteLlm if job.is_some() => include_str!("../peers/litellm-rust.sh"),
                    Self::LiteLlm => include_str!("../peers/litellm.sh"),
                    _ => include_str!("../peers/contextforge.sh"),
                };
                command = Command::new("sh");
                command
                    .args(["-c", &values.fill(script)?])
                    .current_dir(&folder);
            }
            Self::Envoy | Self::Kong { .. } => {
                values.add_job(job, LogSyntax::Envoy);
                let file = values.write(
                    include_str!("../peers/envoy.yaml"),
                    &folder.join("envoy.yaml"),
                )?;
                command.arg("-c").arg(file).args([
                    "--concurrency",
                    "1",
                    "--use-dynamic-base-id",
                    "--log-level",
                    "error",
                    "--file-flush-interval-msec",
                    "1000",
                ]);
            }
        }
        let mut service =
            ChildProcess::start(self.name(), &mut command, place.cpus.proxy, &folder)?;
        service.listens(http).await?;
        if self.is_general_proxy() {
            for listener in [h2c, https] {
                service.listens(listener).await?;
            }
        } else if *self == Self::ContextForge {
            let server = serde_json::json!({"name": "loadtest", "transport": "STREAMABLEHTTP",
                "url": format!("http://{}{}", place.live.address, crate::mcp::PATH)});
            Admin::new(http).must("POST", "/gateways", &server).await?;
        }
        let listeners = GatewayAddresses {
            http,
            h2c: Some(h2c),
            https: Some(https),
            tcp: Some(tcp),
        };
        Ok(RunningGateway {
            listeners,
            pid: Some(service.id()),
            log: job
                .filter(|peer| peer.job.writes_log())
                .map(|_| LogFile::new(log)),
            _service: Some(service),
        })
    }
}

/// The address in `http://HOST:PORT`.
fn address(url: &str) -> Result<SocketAddr> {
    let Some(rest) = url.strip_prefix("http://") else {
        bail!("{url}: addresses are written http://HOST:PORT")
    };
    rest.trim_end_matches('/')
        .to_socket_addrs()?
        .next()
        .with_context(|| format!("{url} has no address"))
}

/// A running gateway.
pub struct RunningGateway {
    pub listeners: GatewayAddresses,
    /// Its process ID, if known. It is measured with its descendants.
    pub pid: Option<u32>,
    /// Its log of requests, if it writes one.
    pub log: Option<LogFile>,
    /// Ends it when dropped. `None` if it was already running.
    pub _service: Option<ChildProcess>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_in_configuration_files_are_replaced() {
        let values = TemplateValues::new([("a", "1".to_owned()), ("b", "2".to_owned())]);
        assert_eq!(
            values.fill("{{a}} {b} {{b}}").expect("all are known"),
            "1 {b} 2"
        );
        assert!(values.fill("{{c}}").is_err());
    }

    #[test]
    fn peers_are_parsed() {
        assert_eq!(
            PeerGateway::parse("nginx").expect("known"),
            PeerGateway::Nginx
        );
        let [proxy, admin] = [8000, 8001].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let kong = PeerGateway::parse("kong=http://127.0.0.1:8000;http://127.0.0.1:8001/;42")
            .expect("known");
        assert_eq!(
            kong,
            PeerGateway::Kong {
                proxy,
                admin: Some(admin),
                pid: Some(42)
            }
        );
        assert_eq!(
            PeerGateway::parse("kong=http://127.0.0.1:8000").expect("known"),
            PeerGateway::Kong {
                proxy,
                admin: None,
                pid: None
            }
        );
        assert!(PeerGateway::parse("kong").is_err());
        assert!(PeerGateway::parse("caddy").is_err());
        assert!(PeerGateway::parse("kong=https://x").is_err());
    }
}
