//! The files for containers, Kubernetes, Prometheus and Grafana match the program, and the scripts
//! work.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;
use support::{Client, Process, free_ports, output, program, root, wait_for, yaml_documents};
use troop_settings::{Settings, Sources, TABLE};

fn text(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Every file below a folder.
fn below(folder: &str) -> Vec<PathBuf> {
    let (mut found, mut folders) = (Vec::new(), vec![root().join(folder)]);
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder)
            .expect("a folder of the project")
            .flatten()
        {
            if entry.path().is_dir() {
                &mut folders
            } else {
                &mut found
            }
            .push(entry.path());
        }
    }
    found
}

/// The documents of a YAML file.
fn yaml(path: &str) -> Vec<Value> {
    yaml_documents(&text(path))
}

/// The identifiers in a text that start with one of these prefixes.
fn words(text: &str, beginnings: &[&str]) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words
        .filter(|word| {
            beginnings
                .iter()
                .any(|b| word.len() > b.len() && word.starts_with(b))
        })
        .map(str::to_owned)
        .collect()
}

const COMPOSE: &str = "docker-compose.cluster.yml";
const STATEFUL_SET: &str = "deploy/kubernetes/statefulset.yaml";

#[test]
fn settings_named_in_deployment_files_exist() {
    let mut named = 0;
    let single = ["Dockerfile", COMPOSE].map(|name| root().join(name));
    for path in below("deploy").into_iter().chain(single) {
        let text = std::fs::read_to_string(&path).expect("a text");
        for word in words(&text, &["TROOP_", "KONG_"]) {
            let name = word
                .trim_start_matches("TROOP_")
                .trim_start_matches("KONG_")
                .to_lowercase();
            assert!(
                TABLE.iter().any(|setting| {
                    setting.name == name || name.strip_suffix("_file") == Some(setting.name)
                }),
                "{}: there is no setting {name}",
                path.display()
            );
            named += 1;
        }
    }
    assert!(named > 10, "{named}");
}

/// The environments of all containers of a cluster, by the name of the container.
fn environments(workers: &str) -> Vec<(String, BTreeMap<String, String>)> {
    let mut all = Vec::new();
    for (name, service) in yaml(COMPOSE)[0]["services"].as_object().expect("services") {
        if let Some(environment) = service["environment"]
            .as_object()
            .filter(|_| service["image"] == "troop")
        {
            all.push((
                name.clone(),
                environment
                    .iter()
                    .map(|(k, v)| (k.clone(), v.as_str().expect("a text")))
                    .map(|(k, v)| (k, v.replace("${COMPOSE_PROJECT_NAME}", "troop")))
                    .map(|(k, v)| (k, v.replace("${TROOP_PROXY_WORKERS:-builtin}", workers)))
                    .collect(),
            ));
        }
    }
    let container = &yaml(STATEFUL_SET)[0]["spec"]["template"]["spec"]["containers"][0];
    let mut environment = BTreeMap::new();
    for variable in container["env"].as_array().expect("variables") {
        if let (Some(name), Some(value)) = (variable["name"].as_str(), variable["value"].as_str()) {
            // as Kubernetes replaces them
            let value = value
                .replace("$(POD_IP)", "10.1.2.3")
                .replace("$(POD_NAMESPACE)", "troop")
                .replace("$(POD_NAME)", "troop-0");
            environment.insert(name.to_owned(), value);
        }
    }
    all.push(("statefulset".to_owned(), environment));
    all
}

#[test]
#[ignore = "needs python"]
fn containers_have_valid_settings() {
    let image = root().join("deploy/troop.conf");
    let all = [environments("builtin"), environments("actix-web")].concat();
    assert_eq!(all.len(), 6);
    for (name, mut own) in all {
        let is_follower = name == "follower";
        let secret = match is_follower {
            true => "TROOP_CLUSTER_FOLLOWER_SECRET",
            false => "TROOP_CLUSTER_SECRET",
        };
        own.insert(secret.to_owned(), "s".repeat(64));
        let sources = Sources {
            defaults: Some(image.clone()),
            environment: own,
            ..Sources::default()
        };
        let settings = Settings::load(&sources).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(settings.without_effect(), [], "{name}");
        assert_eq!(settings.is_follower(), is_follower, "{name}");
        assert!(
            is_follower || settings.cluster && settings.cluster_seeds_complete,
            "{name}"
        );
        assert_eq!(
            settings.status_listen[0].address.to_string(),
            "0.0.0.0:8100",
            "{name}"
        );
        let admin: Vec<_> = settings
            .admin_listen
            .iter()
            .map(|listen| listen.address)
            .collect();
        assert!(
            admin.iter().all(|address| !address.ip().is_unspecified()),
            "{name} exposes its Admin API: {admin:?}"
        );
    }
}

#[test]
#[ignore = "needs python"]
fn the_seeds_of_the_manifests_name_the_service_and_each_pod() {
    let spec = &yaml(STATEFUL_SET)[0]["spec"];
    let service = spec["serviceName"].as_str().expect("a name");
    let mut seeds = vec![format!("{service}:8005")];
    for number in 0..spec["replicas"].as_u64().expect("a number") {
        seeds.push(format!("troop-{number}.{service}:8005"));
    }
    let environment = &BTreeMap::from_iter(environments("builtin"))["statefulset"];
    assert_eq!(environment["TROOP_CLUSTER_SEEDS"], seeds.join(", "));
    assert_eq!(environment["TROOP_CLUSTER_SEEDS_COMPLETE"], "on");
}

#[test]
fn variables_of_either_prefix_override_the_image() {
    let dockerfile = text("Dockerfile");
    assert!(
        dockerfile.contains("COPY deploy/troop.conf /usr/share/troop/defaults.conf\n")
            && dockerfile.contains("ENV XDG_DATA_HOME=/var/lib\n")
    );
    assert!(!dockerfile.contains("ENV TROOP_") && !dockerfile.contains("    TROOP_"));
    for variable in ["TROOP_STATUS_LISTEN", "KONG_STATUS_LISTEN"] {
        let environment = BTreeMap::from([(variable.to_owned(), "127.0.0.1:9000".to_owned())]);
        let sources = Sources {
            defaults: Some(root().join("deploy/troop.conf")),
            environment,
            ..Sources::default()
        };
        let settings = Settings::load(&sources).expect("good settings");
        assert_eq!(settings.status_listen[0].address.port(), 9000);
    }
}

#[test]
fn the_console_of_the_image_is_as_closed_as_the_admin_api() {
    for (admin, expected) in [("127.0.0.1:8001", Some("0.0.0.0:8002")), ("off", None)] {
        let sources = Sources {
            defaults: Some(root().join("deploy/troop.conf")),
            environment: BTreeMap::from([("KONG_ADMIN_LISTEN".to_owned(), admin.to_owned())]),
            ..Sources::default()
        };
        let settings = Settings::load(&sources).expect("good settings");
        let console = settings.console_listen().first();
        let console = console.map(|listen| listen.address.to_string());
        assert_eq!(console.as_deref(), expected);
    }
}

#[test]
#[ignore = "needs python"]
fn exposed_ports_match_the_default_settings() {
    let defaults = Settings::load(&Sources::default()).expect("good defaults");
    let mut ports: Vec<u16> = defaults
        .proxy_listen
        .iter()
        .map(|listen| listen.address.port())
        .collect();
    ports.push(defaults.cluster_listen[0].address.port());
    ports.push(8100);
    let exposed: Vec<u16> = text("Dockerfile")
        .lines()
        .find_map(|line| line.strip_prefix("EXPOSE "))
        .map(|ports| {
            ports
                .split(' ')
                .map(|port| port.parse().expect("a port"))
                .collect()
        })
        .expect("ports");
    let admin = defaults.admin_listen[0].address.port();
    assert!(
        ports
            .iter()
            .chain([&admin])
            .all(|port| exposed.contains(port)),
        "{exposed:?}"
    );

    let pod = yaml(STATEFUL_SET)[0]["spec"]["template"]["spec"].clone();
    let container = &pod["containers"][0];
    let of_container: BTreeMap<&str, u64> = container["ports"]
        .as_array()
        .expect("ports")
        .iter()
        .map(|port| {
            (
                port["name"].as_str().expect("a name"),
                port["containerPort"].as_u64().expect("a port"),
            )
        })
        .collect();
    assert_eq!(
        of_container
            .values()
            .map(|port| *port as u16)
            .collect::<BTreeSet<_>>(),
        ports.iter().copied().collect()
    );
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        assert_eq!(container[probe]["httpGet"]["port"], "status");
    }
    let mut named: Vec<Value> = Vec::new();
    for service in yaml("deploy/kubernetes/services.yaml") {
        named.extend(
            service["spec"]["ports"]
                .as_array()
                .expect("ports")
                .iter()
                .map(|port| port["targetPort"].clone()),
        );
    }
    for rule in yaml("deploy/kubernetes/network-policy.yaml")[0]["spec"]["ingress"]
        .as_array()
        .expect("rules")
    {
        named.extend(
            rule["ports"]
                .as_array()
                .expect("ports")
                .iter()
                .map(|port| port["port"].clone()),
        );
    }
    for name in &named {
        assert!(
            name.as_str()
                .is_some_and(|name| of_container.contains_key(name)),
            "{name} is no port of the container"
        );
    }
    // a node has enough time to stop
    let grace = pod["terminationGracePeriodSeconds"]
        .as_u64()
        .expect("seconds");
    assert!(grace >= defaults.stop_timeout().as_secs() + 10 + 5);

    // the Admin API is only published on the loopback address
    for (name, service) in yaml(COMPOSE)[0]["services"]
        .as_object()
        .expect("services")
        .iter()
        .filter(|(name, _)| *name == "load-balancer")
    {
        for port in service["ports"].as_array().expect("ports") {
            let parts: Vec<&str> = port.as_str().expect("a text").split(':').collect();
            let inside: u16 = parts
                .last()
                .and_then(|port| port.parse().ok())
                .expect("a port");
            assert!(
                inside == admin && parts[0] == "127.0.0.1" || ports.contains(&inside),
                "{name}: {port}"
            );
        }
    }
}

#[test]
fn metrics_in_dashboards_and_alerts_exist() {
    let source = text("crates/node/src/metrics.rs");
    let cluster = words(&source, &["troop_cluster_"]);
    assert!(!cluster.is_empty(), "the cluster's metrics have moved");
    let mut known: BTreeSet<String> =
        words(&text("tests/golden/metrics.txt"), &["kong_", "troop_"]);
    known.extend(words(
        &text("docs/reference/metrics.md"),
        &["kong_", "troop_"],
    ));
    known.extend(cluster.iter().cloned());
    let dashboards = below("config/grafana");
    assert!(!dashboards.is_empty());
    for path in dashboards
        .into_iter()
        .chain([root().join("config/alerts.yml")])
    {
        let text = std::fs::read_to_string(&path).expect("a text");
        for metric in words(&text, &["kong_", "troop_"]) {
            assert!(
                known.contains(&metric),
                "{}: there is no metric {metric}",
                path.display()
            );
        }
        if path.extension().is_some_and(|ending| ending == "json") {
            let dashboard: Value = serde_json::from_str(&text)
                .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            assert!(
                dashboard["panels"]
                    .as_array()
                    .is_some_and(|panels| panels.len() > 10)
            );
        }
    }
    // all metrics of the cluster are documented
    let page = text("docs/reference/cluster.md") + &text("docs/reference/cluster-limits.md");
    for metric in cluster {
        let short = format!("`{}", metric.trim_start_matches("troop_cluster"));
        assert!(
            page.contains(&short) || page.contains(&format!("`{metric}")),
            "the manual does not name {metric}"
        );
    }
}

#[test]
#[ignore = "needs python"]
fn alerts_and_manifests_are_complete() {
    let groups = yaml("config/alerts.yml")[0]["groups"].clone();
    let mut names = BTreeSet::new();
    for rule in groups
        .as_array()
        .expect("groups")
        .iter()
        .flat_map(|group| group["rules"].as_array().expect("rules"))
    {
        let name = rule["alert"].as_str().expect("a name");
        assert!(names.insert(name.to_owned()), "{name} is defined twice");
        let texts = [
            &rule["expr"],
            &rule["labels"]["severity"],
            &rule["annotations"]["summary"],
            &rule["annotations"]["description"],
        ];
        assert!(
            texts
                .iter()
                .all(|text| text.as_str().is_some_and(|text| !text.is_empty())),
            "{name}"
        );
    }
    assert!(names.len() > 20);
    for folder in ["deploy/kubernetes", "deploy/kubernetes/monitoring"] {
        let mut listed: BTreeSet<String> = BTreeSet::from(["kustomization.yaml".to_owned()]);
        let kustomization = yaml(&format!("{folder}/kustomization.yaml"));
        listed.extend(
            kustomization[0]["resources"]
                .as_array()
                .expect("a list")
                .iter()
                .filter_map(Value::as_str)
                .map(str::to_owned),
        );
        for entry in std::fs::read_dir(root().join(folder))
            .expect("a folder")
            .flatten()
        {
            let name = entry.file_name().to_string_lossy().into_owned();
            assert!(
                !name.ends_with(".yaml") || listed.remove(&name),
                "{folder}/{name} is not in the kustomization"
            );
        }
        assert!(listed.is_empty(), "{folder} has no {listed:?}");
    }
    let templates = root().join("deploy/helm/templates");
    for path in below("deploy").into_iter().filter(|path| {
        path.extension()
            .is_some_and(|ending| ending == "yml" || ending == "yaml")
            && !path.starts_with(&templates)
    }) {
        let path = path
            .strip_prefix(root())
            .expect("below the root")
            .to_string_lossy()
            .into_owned();
        assert!(yaml(&path).iter().all(Value::is_object), "{path}");
    }
    // files that are mounted into containers exist
    for (name, service) in yaml(COMPOSE)[0]["services"].as_object().expect("services") {
        for volume in service["volumes"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
        {
            let source = volume.split(':').next().unwrap_or_default();
            assert!(
                !source.starts_with('.') || root().join(source).exists(),
                "{name}: {source} is not there"
            );
        }
    }
}

/// `UPDATE_GOLDEN=1` generates them from `config/alerts.yml`.
#[test]
#[ignore = "needs python"]
fn alerts_for_kubernetes_are_up_to_date() {
    let path = "deploy/kubernetes/monitoring/alerts.yaml";
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        let alerts = text("config/alerts.yml");
        let (head, groups) = alerts.split_at(alerts.find("groups:").expect("groups"));
        let groups: Vec<String> = groups
            .lines()
            .map(|line| format!("  {line}").trim_end().to_owned())
            .collect();
        let rule = "apiVersion: monitoring.coreos.com/v1\nkind: PrometheusRule\nmetadata:\n  name: \
            troop\nspec:\n";
        let made = format!(
            "# Generated from config/alerts.yml. To update it, run the tests with \
                UPDATE_GOLDEN=1.\n{head}{rule}{}\n",
            groups.join("\n")
        );
        std::fs::write(root().join(path), made).expect("the project can be written");
    }
    let rule = &yaml(path)[0];
    assert_eq!(rule["kind"], "PrometheusRule");
    assert_eq!(
        rule["spec"]["groups"],
        yaml("config/alerts.yml")[0]["groups"],
        "update the file with UPDATE_GOLDEN=1"
    );
}

/// `.dockerignore` must not exclude them.
#[test]
fn all_files_needed_to_build_the_image_are_copied() {
    let ignored = text(".dockerignore");
    let ignored: Vec<&str> = ignored
        .lines()
        .filter_map(|line| line.strip_prefix('/'))
        .collect();
    let mut needed = vec![
        "Cargo.toml".into(),
        "Cargo.lock".into(),
        "examples/own-plugins/Cargo.toml".into(),
        "tests/support/Cargo.toml".into(),
        "cluster/Cargo.toml".into(),
        "loadtest/Cargo.toml".into(),
    ];
    for path in ["src", "crates", "plugins", "cluster"]
        .into_iter()
        .flat_map(below)
        .filter(|path| path.extension().is_some_and(|e| e == "rs"))
    {
        let text = std::fs::read_to_string(&path).expect("a text");
        let included = text
            .split("include_str!(\"")
            .skip(1)
            .filter_map(|rest| rest.split('"').next());
        let folder = path.parent().expect("a folder");
        needed.extend(included.map(|name| folder.join(name).canonicalize().expect("it is there")));
        needed.push(path);
    }
    for path in needed {
        let path = path
            .strip_prefix(root())
            .unwrap_or(&path)
            .to_string_lossy()
            .into_owned();
        // the image does not build tests
        assert!(
            path.starts_with("tests/golden/") || !ignored.iter().any(|name| path.starts_with(name)),
            "{path} is ignored"
        );
    }
}

/// Runs a script with this program in its PATH. Returns whether it succeeded, and its errors.
fn run(script: &str, arguments: &[&str], variables: &[(&str, &Path)]) -> (bool, String) {
    let folder = Path::new(program())
        .parent()
        .expect("a folder")
        .to_string_lossy()
        .into_owned();
    let path = std::env::var("PATH").unwrap_or_default();
    let mut command = Command::new("sh");
    command
        .arg(root().join(script))
        .args(arguments)
        .env("PATH", format!("{folder}:{path}"))
        .envs(variables.iter().copied());
    let done = output(&mut command);
    (done.success, done.stderr)
}

/// Starts a node with the script of `docker-compose.cluster.yml`, in a volume that all nodes share.
fn start_container(volume: &Path, listen: SocketAddr, seeds: &str) -> (Process, Client) {
    let [admin, proxy, status] = free_ports();
    let addresses = [
        ("ADMIN_LISTEN", admin),
        ("PROXY_LISTEN", proxy),
        ("STATUS_LISTEN", status),
        ("CLUSTER_LISTEN", listen),
    ];
    let folder = Path::new(program()).parent().expect("a folder").display();
    let path = std::env::var("PATH").unwrap_or_default();
    let mut command = Command::new("sh");
    command
        .arg(root().join("deploy/compose/start.sh"))
        .env("PATH", format!("{folder}:{path}"))
        .env("XDG_DATA_HOME", volume)
        .env("TMPDIR", volume)
        .env("TROOP_CLUSTER", "on")
        .env("TROOP_CLUSTER_SEEDS", seeds)
        .envs(addresses.map(|(name, address)| (format!("TROOP_{name}"), address.to_string())))
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    (
        Process(command.spawn().expect("a shell")),
        Client::to(admin),
    )
}

/// A response to the token that the script has generated. It is null while the node starts.
fn get_with_token(node: &Client, volume: &Path, path: &str) -> Value {
    let token = std::fs::read_to_string(volume.join("troop/admin-token")).unwrap_or_default();
    let response = node.try_send("GET", path, &[("Kong-Admin-Token", &token)], "");
    serde_json::from_slice(&response.unwrap_or_default().body).unwrap_or_default()
}

/// The names of the nodes that this one knows.
fn names(node: &Client, volume: &Path) -> BTreeSet<String> {
    let nodes = get_with_token(node, volume, "/cluster/status")["nodes"].take();
    nodes
        .as_array()
        .into_iter()
        .flatten()
        .filter(|node| node["alive"] == true)
        .filter_map(|node| Some(node["name"].as_str()?.to_owned()))
        .collect()
}

fn id(node: &Client, volume: &Path) -> Value {
    let mut id = Value::Null;
    wait_for("the node tells its ID", || {
        id = get_with_token(node, volume, "/")["node_id"].take();
        !id.is_null()
    });
    id
}

#[test]
fn containers_share_a_secret_but_not_their_data() {
    let volume = tempfile::tempdir().expect("a folder");
    std::fs::create_dir(volume.path().join("troop")).expect("a folder");
    let listens = free_ports::<2>();
    let seeds = listens.map(|listen| listen.to_string()).join(",");
    let mut nodes = listens.map(|listen| start_container(volume.path(), listen, &seeds));
    let both = BTreeSet::from(["node-1".to_owned(), "node-2".to_owned()]);
    wait_for("the nodes see each other", || {
        nodes
            .iter()
            .all(|(_, node)| names(node, volume.path()) == both)
    });
    let before = nodes.each_ref().map(|(_, node)| id(node, volume.path()));
    assert_eq!(nodes[0].1.get("/services").status, 401);

    // containers that are created again continue with the data of the previous ones
    nodes.iter_mut().for_each(|(process, _)| process.kill());
    let nodes = listens.map(|listen| start_container(volume.path(), listen, &seeds));
    wait_for("the nodes see each other again", || {
        nodes
            .iter()
            .all(|(_, node)| names(node, volume.path()) == both)
    });
    let after = nodes.each_ref().map(|(_, node)| id(node, volume.path()));
    assert!(after.iter().all(|id| before.contains(id)) && after[0] != after[1]);
}

#[test]
fn the_cluster_script_fails_without_the_program() {
    let directory = tempfile::tempdir().expect("a directory");
    let folder = directory.path().join("nodes");
    let nowhere = directory.path().join("troop");
    let (success, error) = run(
        "config/cluster/start.sh",
        &[folder.to_str().expect("a text")],
        &[("TROOP", &nowhere)],
    );
    assert!(
        !success && error.contains(&format!("cannot find {}", nowhere.display())),
        "{error}"
    );
    assert!(!folder.exists(), "the script created files");
}

/// In a container each node has the process ID 1, so the PID file of a killed node contains the ID
/// of the next one.
#[test]
fn a_node_starts_if_a_pid_file_contains_its_own_process_id() {
    let directory = tempfile::tempdir().expect("a directory");
    let prefix = directory.path().join("prefix");
    std::fs::create_dir_all(prefix.join("pids")).expect("a directory");
    let [admin, proxy, status] = free_ports();
    let script = format!(
        "echo $$ > '{}'; exec '{}' start",
        prefix.join("pids/troop.pid").display(),
        program()
    );
    let mut child = Command::new("sh")
        .args(["-c", &script])
        .env("TROOP_PREFIX", &prefix)
        .env("TROOP_ADMIN_LISTEN", admin.to_string())
        .env("TROOP_PROXY_LISTEN", proxy.to_string())
        .env("TROOP_STATUS_LISTEN", status.to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("a process");
    wait_for("the node responds", || {
        assert!(
            child.try_wait().expect("a child").is_none(),
            "the node did not start"
        );
        Client::to(status).is_ok("/status")
    });
    child.kill().expect("it is there");
    child.wait().expect("it ends");
}

#[test]
fn the_service_can_write_logs_and_overrides_no_settings() {
    let unit = text("config/troop.service");
    assert!(unit.contains("\nLogsDirectory=troop\n"));
    assert!(unit.contains("=XDG_DATA_HOME=/var/lib\n") && !unit.contains("=TROOP_"));
}

#[test]
fn migrations_do_not_assume_the_embedded_store_on_a_postgres_node() {
    let prefix = tempfile::tempdir().expect("a folder");
    std::fs::create_dir(prefix.path().join("postgres")).expect("a folder");
    let up = ["migrations", "up", "-p", &prefix.path().to_string_lossy()];
    let done = support::troop(&up, &[]);
    assert!(!done.success && done.stderr.contains("/etc/kong/environment"));
    assert!(support::troop(&up, &[("database", "embedded")]).success);
}
