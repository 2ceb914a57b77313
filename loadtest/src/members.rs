//! A cluster of real nodes with TLS between them, for measurements that need many processes.

use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::admin::Admin;
use crate::cpu;
use crate::peers::TestBed;
use crate::service::{ChildProcess, free_addresses};

const JOIN_TIMEOUT: Duration = Duration::from_secs(180);

/// A command that may use all CPUs, as a cluster has more processes than could be pinned.
pub fn on_all_cpus(program: &Path) -> Result<Command> {
    let cpus = Vec::from_iter(cpu::allowed()?.iter().map(usize::to_string));
    let mut command = Command::new("taskset");
    command.args(["-c", &cpus.join(",")]).arg(program);
    Ok(command)
}

/// Starts a node with one worker and these variables. It doesn't wait until the node listens.
pub fn start_node(
    place: &TestBed,
    binary: &Path,
    variables: &[(&str, &str)],
) -> Result<ChildProcess> {
    let folder = place.folder("troop")?;
    let mut command = on_all_cpus(binary)?;
    command.arg("start").env_clear();
    command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.env("KONG_PREFIX", folder.join("prefix")).envs([
        ("KONG_NGINX_WORKER_PROCESSES", "1"),
        ("KONG_NGINX_HTTP_KEEPALIVE_REQUESTS", "1000000000"),
        ("KONG_STATUS_LISTEN", "off"),
        ("KONG_ADMIN_GUI_LISTEN", "off"),
        ("KONG_PROXY_ACCESS_LOG", "off"),
        ("KONG_LOG_LEVEL", "warn"),
    ]);
    command.envs(variables.iter().copied());

    ChildProcess::start("troop", &mut command, place.cpus.proxy, &folder)
}

pub struct Member {
    pub process: ChildProcess,
    pub proxy: SocketAddr,
    pub admin: SocketAddr,
    /// Where other members and followers connect.
    pub cluster: SocketAddr,
}

pub struct Members {
    pub nodes: Vec<Member>,
    /// The credential with which followers connect.
    pub follower_secret: String,
    secret: String,
    size_hint: usize,
}

impl Members {
    /// Starts a cluster with the service `upstream`, and waits until all nodes have joined.
    pub async fn start(place: &TestBed, binary: &Path, size: usize) -> Result<Self> {
        ensure!(size > 0, "a cluster needs at least one node");
        let [secret, follower_secret] =
            [0, 1].map(|number| format!("{:032x}", RandomState::new().hash_one(number)));
        let mut members = Self {
            nodes: Vec::new(),
            follower_secret,
            secret,
            size_hint: size,
        };

        for _ in 0..size {
            members.add(place, binary).await?;
        }
        members.wait_until_all_have_joined().await?;

        let service = json!({"name": "upstream", "url": format!("http://{}", place.upstream)});
        members.post("/services", service).await?;
        Ok(members)
    }

    /// Starts one more member, and waits until it listens.
    pub async fn add(&mut self, place: &TestBed, binary: &Path) -> Result<&Member> {
        let [proxy, admin, cluster] = free_addresses()?;
        let seed = self.nodes.first().map_or(cluster, |first| first.cluster);

        let mut process = start_node(
            place,
            binary,
            &[
                ("KONG_PROXY_LISTEN", &proxy.to_string()),
                ("KONG_ADMIN_LISTEN", &admin.to_string()),
                ("KONG_CLUSTER", "on"),
                ("KONG_CLUSTER_SECRET", &self.secret),
                ("KONG_CLUSTER_FOLLOWER_SECRET", &self.follower_secret),
                ("KONG_CLUSTER_LISTEN", &cluster.to_string()),
                ("KONG_CLUSTER_SEEDS", &seed.to_string()),
                ("KONG_CLUSTER_SIZE_HINT", &self.size_hint.to_string()),
            ],
        )?;
        process.listens(admin).await?;

        self.nodes.push(Member {
            process,
            proxy,
            admin,
            cluster,
        });
        Ok(&self.nodes[self.nodes.len() - 1])
    }

    async fn wait_until_all_have_joined(&self) -> Result<()> {
        let began = Instant::now();
        for node in &self.nodes {
            let mut admin = Admin::new(node.admin);
            loop {
                let status = admin.call("GET", "/cluster/status", &Value::Null).await?;
                let known = status.body["nodes"].as_array().into_iter().flatten();
                let ready = known.filter(|node| node["alive"] == true && node["ready"] == true);
                if ready.count() == self.nodes.len() {
                    break;
                }

                ensure!(
                    began.elapsed() < JOIN_TIMEOUT,
                    "the nodes don't form a cluster: {}",
                    status.body
                );
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
        Ok(())
    }

    /// A client for the Admin API of the first member.
    pub fn admin(&self) -> Admin {
        Admin::new(self.nodes[0].admin)
    }

    pub async fn post(&self, path: &str, body: Value) -> Result<Value> {
        self.admin().must("POST", path, &body).await
    }

    /// Adds the route `/NAME` with a plugin, and waits until all members have both.
    pub async fn add_route(&self, name: &str, plugin: Value) -> Result<()> {
        let route = json!({"name": name, "paths": [format!("/{name}")]});
        self.post("/services/upstream/routes", route).await?;
        self.post(&format!("/routes/{name}/plugins"), plugin)
            .await?;
        self.post("/cluster/barrier", json!({})).await?;
        Ok(())
    }

    /// Adds a route with `rate-limiting` for each value of the header `Client`. A request that
    /// can't be counted exactly fails.
    pub async fn add_limit(&self, name: &str, mut config: Value) -> Result<()> {
        config["limit_by"] = "header".into();
        config["header_name"] = "client".into();
        config["fault_tolerant"] = false.into();

        let plugin = json!({"name": "rate-limiting", "config": config});
        self.add_route(name, plugin).await
    }

    pub fn processes(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.process.id()).collect()
    }
}
