//! Gateways that tests start.

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Client, Output, Upstream, free_ports, program, send_signal, troop, wait_for};

/// The files of a default certificate. A gateway creates them at its first start, which takes
/// longer than the rest of the start.
const CERTIFICATES: [(&str, &str); 4] = [
    ("default.crt", include_str!("ssl/default.crt")),
    ("default.key", include_str!("ssl/default.key")),
    ("default-ecdsa.crt", include_str!("ssl/default-ecdsa.crt")),
    ("default-ecdsa.key", include_str!("ssl/default-ecdsa.key")),
];

/// A process that is killed when it is dropped.
pub struct Process(pub Child);

impl Process {
    pub fn signal(&self, signal: Signal) {
        send_signal(&self.0, signal);
    }

    pub fn kill(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }

    /// Waits until the process has ended by itself. Returns its exit code.
    pub fn exit_code(&mut self) -> Option<i32> {
        let mut code = None;
        wait_for("the process ends", || match self.0.try_wait() {
            Ok(Some(status)) => {
                code = status.code();
                true
            }
            _ => false,
        });
        code
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Lets clients use HTTP/2 without TLS at [`Node::proxy`].
pub const HTTP2: (&str, &str) = ("proxy_listen", "PROXY http2, TLS ssl http2");

/// A running gateway, with listeners on free ports of 127.0.0.1 and two workers. It is killed when
/// it is dropped. In the setting `proxy_listen`, `PROXY` and `TLS` stand for the addresses of
/// `proxy` and `tls`, and in `admin_listen`, `ADMIN` for that of `admin`.
pub struct Node {
    pub admin: Client,
    pub proxy: Client,
    pub status: Client,
    /// The proxy listener with TLS.
    pub tls: SocketAddr,
    pub process: Process,
    prefix: PathBuf,
    settings: Vec<(String, String)>,
    environment: Vec<(String, String)>,
    _directory: Option<TempDir>,
}

impl Node {
    /// Starts a gateway with these settings and waits until it responds.
    pub fn start(settings: &[(&str, &str)]) -> Self {
        Self::start_program(program(), settings)
    }

    /// The same with another program, such as an earlier version. A restart upgrades it.
    pub fn start_program(program: &str, settings: &[(&str, &str)]) -> Self {
        let (directory, prefix) = prepared_prefix();
        Self::launch(
            Command::new(program),
            prefix,
            Some(directory),
            owned(settings),
            Vec::new(),
        )
    }

    /// Starts a gateway that sends all requests to an upstream: with a service `s` and a route `r`.
    pub fn with_route_to(upstream: &Upstream, settings: &[(&str, &str)]) -> Self {
        let node = Self::start(settings);
        let service = json!({"name": "s", "url": upstream.url(), "retries": 0});
        node.admin.post("/services", service).expect(201);
        let route = json!({"name": "r", "paths": ["/"]});
        node.admin.post("/services/s/routes", route).expect(201);
        node
    }

    /// Adds a plugin that applies to all requests.
    pub fn add_plugin(&self, name: &str, config: Value) -> Value {
        let plugin = json!({"name": name, "config": config});
        self.admin.post("/plugins", plugin).expect(201)
    }

    /// Starts a gateway in a shell, after `ulimit` with these arguments.
    pub fn start_limited(ulimit: &str, settings: &[(&str, &str)]) -> Self {
        let (directory, prefix) = prepared_prefix();
        let shell = program_after(&format!("ulimit {ulimit}"));
        Self::launch(shell, prefix, Some(directory), owned(settings), Vec::new())
    }

    /// Starts a gateway with this `umask`. It creates all its files itself, also the certificates.
    pub fn start_with_umask(umask: &str, settings: &[(&str, &str)]) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let prefix = directory.path().join("prefix");
        let shell = program_after(&format!("umask {umask}"));
        Self::launch(shell, prefix, Some(directory), owned(settings), Vec::new())
    }

    /// Starts a gateway in this directory, with more environment variables.
    pub fn start_in(
        prefix: PathBuf,
        settings: &[(&str, &str)],
        environment: &[(&str, &str)],
    ) -> Self {
        create_certificates(&prefix);
        Self::launch(
            Command::new(program()),
            prefix,
            None,
            owned(settings),
            owned(environment),
        )
    }

    /// Starts a gateway whose standard output and error are pipes that nobody reads.
    pub fn start_unread(settings: &[(&str, &str)]) -> Self {
        Self::start_with_output(Stdio::piped(), Stdio::piped(), settings)
    }

    /// Starts a gateway with this standard output and error.
    pub fn start_with_output(stdout: Stdio, stderr: Stdio, settings: &[(&str, &str)]) -> Self {
        let (directory, prefix) = prepared_prefix();
        let addresses = free_ports();
        let settings = owned(settings);
        let mut command = command(Command::new(program()), &prefix, &settings, addresses);
        command.stdout(stdout).stderr(stderr);
        Self::spawn(
            command,
            prefix,
            Some(directory),
            settings,
            Vec::new(),
            addresses,
        )
    }

    /// Starts a gateway that can't start. Returns its log once it has ended with an error.
    pub fn start_fails(prefix: &Path, addresses: [SocketAddr; 4]) -> String {
        let status = command(Command::new(program()), prefix, &[], addresses)
            .status()
            .expect("the program runs");
        let log = log_of(prefix);
        assert_eq!(status.code(), Some(1), "{log}");
        log
    }

    fn launch(
        program: Command,
        prefix: PathBuf,
        directory: Option<TempDir>,
        settings: Vec<(String, String)>,
        environment: Vec<(String, String)>,
    ) -> Self {
        let addresses = free_ports();
        let mut command = command(program, &prefix, &settings, addresses);
        command.envs(environment.iter().cloned());
        Self::spawn(command, prefix, directory, settings, environment, addresses)
    }

    fn spawn(
        mut command: Command,
        prefix: PathBuf,
        directory: Option<TempDir>,
        settings: Vec<(String, String)>,
        environment: Vec<(String, String)>,
        [admin, proxy, tls, status]: [SocketAddr; 4],
    ) -> Self {
        let mut names_and_values = settings.iter();
        let is_data_plane =
            names_and_values.any(|(name, value)| name == "role" && value == "data_plane");

        let mut node = Self {
            admin: Client::to(admin),
            proxy: Client::to(proxy),
            status: Client::to(status),
            tls,
            process: Process(command.spawn().expect("the program runs")),
            prefix,
            settings,
            environment,
            _directory: directory,
        };
        wait_for("the gateway responds", || {
            if let Ok(Some(ended)) = node.process.0.try_wait() {
                panic!("the gateway ended with {ended}:\n{}", node.log());
            }
            if is_data_plane {
                return node.status.is_ok("/status");
            }
            // with users, it needs a token
            node.admin.is_ok("/status") || node.admin.responds_with(401, "/status")
        });
        node
    }

    /// Starts the gateway again in its directory, after killing it if it still runs.
    pub fn restart(self) -> Self {
        self.restart_with(&[])
    }

    /// The same with more settings.
    pub fn restart_with(self, settings: &[(&str, String)]) -> Self {
        self.restart_program(program(), settings)
    }

    /// The same with another program, as in a rollback.
    pub fn restart_program(mut self, program: &str, settings: &[(&str, String)]) -> Self {
        self.kill();
        for (name, value) in settings {
            self.settings.push(((*name).to_owned(), value.clone()));
        }
        Self::launch(
            Command::new(program),
            self.prefix.clone(),
            self._directory.take(),
            std::mem::take(&mut self.settings),
            std::mem::take(&mut self.environment),
        )
    }

    /// Runs a command of `troop` for the node in this prefix.
    pub fn run(&self, arguments: &[&str]) -> Output {
        self.run_with(arguments, &[])
    }

    /// The same with settings in the environment of the command.
    pub fn run_with(&self, arguments: &[&str], settings: &[(&str, &str)]) -> Output {
        troop(&[arguments, &["-p", self.prefix_text()]].concat(), settings)
    }

    /// Runs `troop check` for this prefix, with these settings.
    pub fn check(&self, settings: &[(&str, &str)]) -> Output {
        let mut settings = settings.to_vec();
        settings.push(("prefix", self.prefix_text()));
        troop(&["check"], &settings)
    }

    /// The data directory.
    pub fn prefix(&self) -> &Path {
        &self.prefix
    }

    pub fn prefix_text(&self) -> &str {
        self.prefix.to_str().expect("a readable path")
    }

    pub fn log(&self) -> String {
        log_of(&self.prefix)
    }

    /// The value of a metric, named with its labels; 0 if it isn't there.
    pub fn metric(&self, name: &str) -> f64 {
        let response = self.status.try_get("/metrics").unwrap_or_default();
        response
            .text()
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
            .unwrap_or_default()
    }

    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Waits until the gateway has ended by itself. Returns its exit code.
    pub fn exit_code(&mut self) -> Option<i32> {
        self.process.exit_code()
    }

    /// Makes the gateway read its settings again, and waits until it has.
    pub fn reload(&self) {
        let before = self.reloads();
        self.signal(Signal::SIGHUP);
        wait_for("the gateway reloads", || self.reloads() > before);
    }

    /// Waits until the gateway says that `what` needs a later version, and rejects all requests.
    pub fn wait_until_closed(&self, what: &str) {
        wait_for("the node closes", || {
            let ready = self.status.get("/status/ready");
            ready.status == 503
                && ready.text().contains(what)
                && self.proxy.responds_with(503, "/r")
        });
        assert_eq!(self.admin.get("/services").status, 503);
    }

    /// The number of reloads so far.
    pub fn reloads(&self) -> usize {
        let log = self.log();
        log.matches("reloaded settings and certificates").count()
    }

    /// The soft limit of file descriptors.
    pub fn descriptors(&self) -> u64 {
        let limits = self.proc("limits");
        let line = limits
            .lines()
            .find_map(|line| line.strip_prefix("Max open files"));
        let limit = line.and_then(|line| line.split_whitespace().next());
        limit
            .and_then(|limit| limit.parse().ok())
            .expect("a number")
    }

    pub fn threads(&self) -> usize {
        std::fs::read_dir(format!("/proc/{}/task", self.process.0.id()))
            .expect("Linux")
            .count()
    }

    /// Resident memory in bytes.
    pub fn resident(&self) -> usize {
        let pages = self.proc("statm").split(' ').nth(1).map(str::parse);
        let pages: usize = pages.expect("a second number").expect("a number");
        pages * 4_096
    }

    fn proc(&self, file: &str) -> String {
        std::fs::read_to_string(format!("/proc/{}/{file}", self.process.0.id())).expect("Linux")
    }

    /// The ID of this node.
    pub fn id(&self) -> String {
        let root = self.admin.get("/").expect(200);
        root["node_id"].as_str().expect("an ID").to_owned()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let _ = writeln!(std::io::stderr(), "--- log of the gateway ---\n{log}");
        }
    }
}

fn owned(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect()
}

/// A shell that runs a command, and then becomes the gateway.
fn program_after(command: &str) -> Command {
    let mut shell = Command::new("sh");
    let script = format!("{command} && exec \"$0\" \"$@\"");
    shell.arg("-c").arg(script).arg(program());
    shell
}

/// A new data directory with the [`CERTIFICATES`], and the folder around it.
fn prepared_prefix() -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().expect("a directory");
    let prefix = directory.path().join("prefix");
    create_certificates(&prefix);
    (directory, prefix)
}

fn create_certificates(prefix: &Path) {
    let folder = prefix.join("ssl");
    if folder.exists() {
        return;
    }
    std::fs::create_dir_all(&folder).expect("a directory");
    for (name, text) in CERTIFICATES {
        std::fs::write(folder.join(name), text).expect("written");
    }
}

fn log_of(prefix: &Path) -> String {
    std::fs::read_to_string(prefix.with_extension("log")).unwrap_or_default()
}

/// The command that starts a gateway. Its output goes to a log file beside the prefix.
fn command(
    mut command: Command,
    prefix: &Path,
    settings: &[(String, String)],
    [admin, proxy, tls, status]: [SocketAddr; 4],
) -> Command {
    let log = File::options()
        .create(true)
        .append(true)
        .open(prefix.with_extension("log"))
        .expect("a log file");
    command
        .arg("start")
        .env_clear()
        .envs([super::command::SYSTEM_AUTHORITIES])
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .env("KONG_PREFIX", prefix)
        .env("KONG_ADMIN_LISTEN", admin.to_string())
        .env("KONG_STATUS_LISTEN", status.to_string())
        .env("KONG_ADMIN_GUI_LISTEN", "off")
        .env("KONG_PROXY_LISTEN", format!("{proxy}, {tls} ssl http2"))
        .env("KONG_NGINX_WORKER_PROCESSES", "2")
        .stdin(Stdio::null())
        .stdout(log.try_clone().expect("a second handle"))
        .stderr(log);
    if let Some(workers) = std::env::var_os(super::WORKERS_VARIABLE) {
        command.env("KONG_PROXY_WORKERS", workers);
    }
    for (name, value) in settings {
        let value = match name.as_str() {
            "proxy_listen" => value
                .replace("PROXY", &proxy.to_string())
                .replace("TLS", &tls.to_string()),
            "admin_listen" => value.replace("ADMIN", &admin.to_string()),
            _ => value.clone(),
        };
        command.env(format!("KONG_{}", name.to_uppercase()), value);
    }
    command
}
