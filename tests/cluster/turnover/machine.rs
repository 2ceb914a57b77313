//! A machine, pod or container of the trial, and the node that runs on it.
//!
//! Unlike [`support::Node`], it starts without waiting, so that the trial's events overlap.

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;
use serde_json::Value;
use support::{Client, JSON, Output, Process, Response, program, root};

use super::network::namespace_of;
use super::report::{LOGS, until};

/// The token of the Admin API.
pub const TOKEN: &str = "the-token-of-the-trial";

/// How clients reach one start of a node. No later start has the same ports.
#[derive(Clone, Copy, Debug)]
pub struct Endpoints {
    pub admin: Client,
    pub proxy: Client,
    pub status: Client,
}

impl Endpoints {
    pub fn of(address: Ipv4Addr, start: usize) -> Self {
        let port = (start % 7_000) as u16;
        let [admin, proxy, status] =
            [10_000, 17_000, 24_000].map(|first| Client::to((address, first + port).into()));
        Self {
            admin,
            proxy,
            status,
        }
    }

    /// Calls the Admin API with the token. `Value::Null` stands for no body.
    pub fn call(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &Value,
    ) -> Option<Response> {
        let headers = [JSON, &[("Kong-Admin-Token", TOKEN)], headers].concat();
        let body = (!body.is_null()).then(|| body.to_string());
        self.admin
            .try_send(method, path, &headers, body.unwrap_or_default())
    }

    /// Reads from the Admin API. Returns `Value::Null` if the node doesn't respond.
    pub fn read(&self, path: &str) -> Value {
        let response = self.call("GET", path, &[], &Value::Null);
        response.map_or(Value::Null, |response| response.json())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Member,
    ControlPlane,
    Follower,
    DataPlane,
}

impl Role {
    pub fn proxies(self) -> bool {
        self != Self::ControlPlane
    }

    pub fn has_admin_api(self) -> bool {
        self != Self::DataPlane
    }

    pub fn follows(self) -> bool {
        matches!(self, Self::Follower | Self::DataPlane)
    }
}

pub struct Machine {
    /// This is also the name of its disk.
    pub name: String,
    pub role: Role,
    pub address: Ipv4Addr,
    pub endpoints: Endpoints,
    pub process: Option<Process>,
    /// A copy of the node's store from an earlier round.
    pub snapshot: Option<Vec<u8>>,
}

impl Machine {
    pub fn new(name: String, role: Role, address: Ipv4Addr) -> Self {
        Self {
            name,
            role,
            address,
            endpoints: Endpoints::of(address, 0),
            process: None,
            snapshot: None,
        }
    }

    /// In the trial's namespaces, this folder is in memory.
    pub fn disk(&self) -> PathBuf {
        PathBuf::from("/run/disks").join(&self.name)
    }

    pub fn store(&self) -> PathBuf {
        let copy_of_database = self.disk().join("postgres/data/troop.redb");
        if copy_of_database.exists() {
            return copy_of_database;
        }
        self.disk().join("data/troop.redb")
    }

    /// A reference to a secret that no other node has.
    pub fn own_secret(&self) -> String {
        format!("{{vault://env/secret-of-{}}}", self.name)
    }

    pub fn cluster_address(&self) -> String {
        format!("{}:8005", self.address)
    }

    pub fn start(&mut self, settings: &[(&str, &str)]) {
        let mut log = File::options();
        let log = log.create(true).append(true);
        let log = log.open(format!("{LOGS}/{}.log", self.name));
        let log = log.expect("a log file");

        let program = std::env::var("TURNOVER_TROOP").unwrap_or_else(|_| program().to_owned());
        let authority = root().join("tests/support/ssl/system-authority.crt");
        let secret = format!("SECRET_OF_{}", self.name.to_uppercase().replace('-', "_"));
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={}", namespace_of(self.address)))
            .args([&program, "start"])
            .env_clear()
            .env(secret, "a secret that only this node can resolve")
            .env("SSL_CERT_FILE", authority)
            .env("KONG_PREFIX", self.disk())
            .env("KONG_NODE_NAME", &self.name)
            .env("KONG_CLUSTER_LISTEN", self.cluster_address())
            .env("KONG_ADMIN_LISTEN", self.endpoints.admin.to_string())
            .env("KONG_PROXY_LISTEN", self.endpoints.proxy.to_string())
            .env("KONG_STATUS_LISTEN", self.endpoints.status.to_string())
            .env("KONG_ADMIN_GUI_LISTEN", "off")
            .env("KONG_NGINX_WORKER_PROCESSES", "1")
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log);
        for (name, value) in settings {
            command.env(format!("KONG_{}", name.to_uppercase()), value);
        }

        self.process = Some(Process(command.spawn().expect("the program runs")));
    }

    /// Runs a command of `troop` for this node.
    pub fn run(&self, arguments: &[&str]) -> Output {
        let disk = self.disk();
        support::troop(&[arguments, &["-p", crate::text(&disk)]].concat(), &[])
    }

    /// Whether the node has ended by itself.
    pub fn has_exited(&mut self) -> bool {
        let process = self.process.as_mut().expect("it was started");
        matches!(process.0.try_wait(), Ok(Some(_)))
    }

    pub fn signal(&self, signal: Signal) {
        self.process.as_ref().expect("it runs").signal(signal);
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Waits until a node that has got SIGTERM has ended.
    pub fn until_stopped(&mut self) {
        let mut process = self.process.take().expect("it was running");
        assert_eq!(process.exit_code(), Some(0), "the exit of {}", self.name);
    }

    /// Copies the store while none of the node's threads writes to it.
    pub fn take_snapshot(&mut self) {
        let id = self.process.as_ref().expect("it runs").0.id();
        self.signal(Signal::SIGSTOP);
        until(&format!("{} is paused", self.name), || {
            let threads = std::fs::read_dir(format!("/proc/{id}/task")).expect("Linux");
            threads.flatten().all(|thread| {
                let status = std::fs::read_to_string(thread.path().join("status"));
                status.is_ok_and(|status| status.contains("State:\tT"))
            })
        });

        self.snapshot = Some(std::fs::read(self.store()).expect("the store"));
        self.signal(Signal::SIGCONT);
    }

    pub fn is_ready(&self) -> bool {
        self.endpoints.status.is_ok("/status/ready")
    }

    /// The nodes in its status for which this field, such as `alive`, is true.
    pub fn nodes_with(&self, field: &str) -> Vec<Value> {
        let status = self.endpoints.read("/cluster/status");
        let nodes = status["nodes"].as_array().into_iter().flatten();
        nodes.filter(|node| node[field] == true).cloned().collect()
    }

    /// What a follower says about its connection.
    pub fn link(&self) -> Value {
        let response = self.endpoints.status.try_get("/status");
        response.map_or(Value::Null, |response| response.json()["follower"].take())
    }

    pub fn metric(&self, name: &str) -> f64 {
        let metrics = self.endpoints.status.get("/metrics").text();
        let mut lines = metrics.lines();
        lines
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
            .unwrap_or_else(|| panic!("{} has no metric {name}", self.name))
    }
}
