//! A machine, pod or container of the trial, and the node that runs on it.
//!
//! Unlike [`support::Node`], it starts without waiting, so that the trial's events overlap.

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;
use serde_json::Value;
use support::{Client, Process, program, root};

use super::report::{LOGS, until};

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
}

pub struct Machine {
    /// This is also the name of its disk.
    pub name: String,
    pub address: Ipv4Addr,
    pub endpoints: Endpoints,
    pub process: Option<Process>,
    /// A copy of the node's store from an earlier round.
    pub snapshot: Option<Vec<u8>>,
}

impl Machine {
    /// In the trial's namespaces, this folder is in memory.
    pub fn disk(&self) -> PathBuf {
        PathBuf::from("/run/disks").join(&self.name)
    }

    pub fn store(&self) -> PathBuf {
        self.disk().join("data/troop.redb")
    }

    pub fn cluster_address(&self) -> String {
        format!("{}:8005", self.address)
    }

    pub fn start(&mut self, settings: &[(&str, String)]) {
        let mut log = File::options();
        let log = log.create(true).append(true);
        let log = log.open(format!("{LOGS}/{}.log", self.name));
        let log = log.expect("a log file");

        let program = std::env::var("TURNOVER_TROOP").unwrap_or_else(|_| program().to_owned());
        let authority = root().join("tests/support/ssl/system-authority.crt");
        let mut command = Command::new(program);
        command
            .arg("start")
            .env_clear()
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
        let response = self.endpoints.admin.try_get("/cluster/status");
        let status = response.map_or(Value::Null, |response| response.json());
        let nodes = status["nodes"].as_array().into_iter().flatten();
        nodes.filter(|node| node[field] == true).cloned().collect()
    }

    pub fn metric(&self, name: &str) -> f64 {
        let metrics = self.endpoints.status.get("/metrics").text();
        let mut lines = metrics.lines();
        lines
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
            .unwrap_or_else(|| panic!("{} has no metric {name}", self.name))
    }
}
