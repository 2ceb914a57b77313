//! Real Redis servers on free ports of 127.0.0.1, stopped by their process id.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::Signal;
use redis::{FromRedisValue, IntoConnectionInfo, ToRedisArgs};

use super::{PATIENCE, certificates, free_ports, wait_for};

/// A running server with a directory of its own. Dropping it kills the process.
pub struct RedisServer {
    child: Child,
    arguments: Vec<String>,
    password: Option<String>,
    /// The CA certificate, if the server only accepts TLS.
    pub authority: Option<PathBuf>,
    directory: tempfile::TempDir,
    pub port: u16,
}

impl RedisServer {
    pub fn start() -> Self {
        Self::with(&[], None)
    }

    /// A server that requires this password.
    pub fn locked(password: &str) -> Self {
        Self::with(&["--requirepass", password], Some(password))
    }

    /// A server that only accepts TLS, with a certificate for `redis.test`.
    pub fn tls() -> Self {
        Self::launch(&[], None, true)
    }

    /// A server with these options, and the password that they require, if any.
    pub fn with(options: &[&str], password: Option<&str>) -> Self {
        Self::launch(options, password, false)
    }

    pub fn launch(options: &[&str], password: Option<&str>, tls: bool) -> Self {
        let directory = tempfile::tempdir().expect("a directory for redis-server");
        let created = tls.then(|| certificates::create(directory.path(), "redis.test"));
        let authority = created.map(|[authority, ..]| authority);
        let [address] = free_ports();
        let port = address.port().to_string();
        let mut arguments = match tls {
            true => vec!["--port", "0", "--tls-port", &port],
            false => vec!["--port", &port],
        };
        if tls {
            arguments.extend(TLS_OPTIONS.iter().flatten());
        }
        arguments.extend(["--bind", "127.0.0.1", "--save", "", "--appendonly", "no"]);
        arguments.extend(options);
        let arguments = arguments.into_iter().map(str::to_owned).collect();
        Self::run_in(directory, address.port(), arguments, password, authority)
    }

    fn run_in(
        directory: tempfile::TempDir,
        port: u16,
        arguments: Vec<String>,
        password: Option<&str>,
        authority: Option<PathBuf>,
    ) -> Self {
        let mut server = Self {
            child: spawn(&directory, &arguments),
            arguments,
            password: password.map(str::to_owned),
            authority,
            directory,
            port,
        };
        server.wait_until_ready();
        server
    }

    /// A replica of this server.
    pub fn replica(&self) -> Self {
        let (port, password) = (self.port.to_string(), self.password.as_deref());
        let mut options = vec!["--replicaof", "127.0.0.1", &port];
        if let Some(password) = password {
            options.extend(["--masterauth", password, "--requirepass", password]);
        }
        Self::with(&options, password)
    }

    /// A Sentinel with the password `sentinel`. It knows this server and its replicas as `main`.
    /// If the server is down, it makes a replica the master.
    pub fn sentinel(&self) -> Self {
        let directory = tempfile::tempdir().expect("a directory for redis-server");
        let [address] = free_ports();
        let port = address.port();
        let mut lines = vec![
            "bind 127.0.0.1".to_owned(),
            "requirepass sentinel".to_owned(),
            format!("sentinel monitor main 127.0.0.1 {} 1", self.port),
            "sentinel down-after-milliseconds main 500".to_owned(),
            "sentinel failover-timeout main 3000".to_owned(),
        ];
        if let Some(password) = &self.password {
            lines.push(format!("sentinel auth-pass main {password}"));
        }
        if self.authority.is_some() {
            for file in ["ca.pem", "server.pem", "server.key"] {
                let copied = std::fs::copy(
                    self.directory.path().join(file),
                    directory.path().join(file),
                );
                copied.expect("a certificate");
            }
            lines.push(format!("port 0\ntls-port {port}\ntls-replication yes"));
            for [name, value] in TLS_OPTIONS {
                lines.push(format!("{} {value}", name.trim_start_matches('-')));
            }
        } else {
            lines.push(format!("port {port}"));
        }
        let file = directory.path().join("sentinel.conf");
        std::fs::write(file, lines.join("\n") + "\n").expect("written");
        let arguments = vec!["sentinel.conf".to_owned(), "--sentinel".to_owned()];
        let authority = self.authority.clone();
        Self::run_in(directory, port, arguments, Some("sentinel"), authority)
    }

    /// Three nodes of a cluster, each with a third of the slots.
    pub fn cluster() -> [Self; 3] {
        let buses = free_ports::<3>().map(|address| address.port().to_string());
        let nodes = buses.each_ref().map(|bus| {
            let options = ["--cluster-enabled", "yes", "--cluster-port", bus];
            let timeout = ["--cluster-node-timeout", "1000"];
            let coverage = ["--cluster-require-full-coverage", "no"];
            Self::with(&[&options[..], &timeout, &coverage].concat(), None)
        });
        for (node, (first, last)) in nodes
            .iter()
            .zip([(0, 5460), (5461, 10_922), (10_923, 16_383)])
        {
            let _: String = node.run("CLUSTER", ("ADDSLOTSRANGE", first, last));
        }
        for (node, bus) in nodes.iter().zip(&buses).skip(1) {
            let _: String = nodes[0].run("CLUSTER", ("MEET", "127.0.0.1", node.port, bus));
        }
        for node in &nodes {
            wait_for("the cluster is up", || {
                let info: String = node.run("CLUSTER", "INFO");
                info.contains("cluster_state:ok") && info.contains("slots_ok:16384")
            });
        }
        nodes
    }

    fn wait_until_ready(&mut self) {
        wait_for("redis-server responds", || {
            let ended = self.child.try_wait().expect("a child of ours");
            assert!(ended.is_none(), "redis-server cannot be started");
            self.responds().unwrap_or(false)
        });
    }

    fn responds(&self) -> std::io::Result<bool> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
        if self.authority.is_some() {
            return Ok(true);
        }
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(b"PING\r\n")?;
        Ok(stream.read(&mut [0])? > 0)
    }

    /// Kills the server and waits until it has ended.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Restarts the server on the same port, without its data.
    pub fn restart(&mut self) {
        self.kill();
        self.child = spawn(&self.directory, &self.arguments);
        self.wait_until_ready();
    }

    pub fn signal(&self, signal: Signal) {
        super::send_signal(&self.child, signal);
    }

    /// Runs a command in database 0, on a new connection.
    pub fn run<T: FromRedisValue>(&self, name: &str, arguments: impl ToRedisArgs) -> T {
        let mut info = format!("redis://127.0.0.1:{}", self.port)
            .into_connection_info()
            .expect("an address");
        if let Some(password) = &self.password {
            let login = info.redis_settings().clone().set_password(password);
            info = info.set_redis_settings(login);
        }
        let mut connection = redis::Client::open(info)
            .and_then(|client| client.get_connection())
            .expect("a connection");
        redis::cmd(name)
            .arg(arguments)
            .query(&mut connection)
            .expect("a response")
    }

    /// All keys, in order.
    pub fn keys(&self) -> Vec<String> {
        let mut keys: Vec<String> = self.run("KEYS", "*");
        keys.sort();
        keys
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        self.kill();
    }
}

const TLS_OPTIONS: [[&str; 2]; 4] = [
    ["--tls-auth-clients", "no"],
    ["--tls-cert-file", "server.pem"],
    ["--tls-key-file", "server.key"],
    ["--tls-ca-cert-file", "ca.pem"],
];

fn spawn(directory: &tempfile::TempDir, arguments: &[String]) -> Child {
    let mut command = Command::new("redis-server");
    command
        .args(arguments)
        .current_dir(directory.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command.spawn().expect("redis-server is installed")
}
