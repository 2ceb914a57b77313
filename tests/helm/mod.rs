//! The Helm chart: it takes the values of Kong's chart, and its pods start as it describes them.
//! So do those of Kong's own chart, if only the image is replaced.

mod controller;
mod followers;
mod gitops;
mod kongs_chart;
mod replicas;

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use support::{in_namespaces, output, program, root, yaml_documents};

/// The values that the guide sets for Kong's chart.
const GUIDE: [&str; 6] = [
    "ingressController.enabled=true",
    "ingressController.installCRDs=false",
    "postgresql.enabled=true",
    "env.database=postgres",
    "env.pg_user=kong",
    "env.pg_password=kongpass",
];

/// What the chart creates with these options, or Helm's error.
fn render(options: &[&str]) -> Result<Vec<Value>, String> {
    let mut helm = Command::new("helm");
    helm.args(["template", "kong", "deploy/helm", "--namespace", "kong"])
        .args(options)
        .current_dir(root());
    let done = output(&mut helm);
    if done.success {
        Ok(yaml_documents(&done.stdout))
    } else {
        Err(done.stderr)
    }
}

fn with_values(values: &[&str]) -> Result<Vec<Value>, String> {
    let options: Vec<&str> = values.iter().flat_map(|value| ["--set", value]).collect();
    render(&options)
}

fn find<'a>(objects: &'a [Value], kind: &str, name: &str) -> &'a Value {
    objects
        .iter()
        .find(|object| object["kind"] == kind && object["metadata"]["name"] == name)
        .unwrap_or_else(|| panic!("there is no {kind} {name}"))
}

/// The first container of a workload's pods.
fn container(workload: &Value) -> &Value {
    &workload["spec"]["template"]["spec"]["containers"][0]
}

/// The value of a variable; a reference to a secret as JSON.
fn variable(container: &Value, name: &str) -> Value {
    let variables = container["env"].as_array().expect("variables");
    let variable = variables.iter().find(|variable| variable["name"] == name);
    let variable = variable.unwrap_or_else(|| panic!("{name} is not set"));
    match variable["valueFrom"].as_object() {
        Some(source) => json!(source),
        None => variable["value"].clone(),
    }
}

/// Starts the gateway with the environment, command, user and read-only file system of a container.
/// Waits until the probe returns this status. Returns the log.
fn start(container: &Value, probe: &str, status: &str) -> String {
    let volumes = tempfile::tempdir().expect("a folder");
    for folder in ["prefix", "dbless"] {
        std::fs::create_dir(volumes.path().join(folder)).expect("a folder");
    }
    // without an entity, it would not be ready
    let document = "{_format_version: '3.0', services: [{name: a, host: a.example}]}";
    std::fs::write(volumes.path().join("dbless/kong.yml"), document).expect("written");
    // This stands for what the init container of a follower writes.
    std::fs::write(volumes.path().join("token"), "0123456789abcdef".repeat(2)).expect("written");

    let user = container["securityContext"]["runAsUser"].to_string();
    assert_eq!(container["securityContext"]["readOnlyRootFilesystem"], true);
    let programs = Path::new(program()).parent().expect("a folder");
    let mut command = in_namespaces("sh");
    command
        .arg(root().join("tests/helm/pod.sh"))
        .args([programs, volumes.path()])
        .args([&user, probe, status]);
    for variable in container["env"].as_array().expect("variables") {
        let name = variable["name"].as_str().expect("a name");
        let value = match (name, variable["value"].as_str()) {
            ("POD_NAME", _) => "kong-0",
            ("POD_IP", _) => "127.0.0.1",
            (_, Some(value)) => value,
            // from a secret
            (_, None) => "0123456789abcdef0123456789abcdef",
        };
        let value = value
            .replace("$(POD_NAME)", "kong-0")
            .replace("$(POD_IP)", "127.0.0.1")
            .replace("/kong_prefix/", "/mnt/prefix/")
            .replace("/follower-token/", "/mnt/")
            .replace("/kong_dbless/", "/mnt/dbless/");
        command.arg(format!("{name}={value}"));
    }
    match container["command"].as_array() {
        Some(words) => command.args(words.iter().filter_map(Value::as_str)),
        // the command of the image
        None => command.args(["troop", "start"]),
    };
    let done = output(&mut command);
    assert!(done.success, "{}", done.stderr);
    done.stdout
}

#[test]
#[ignore = "needs curl, helm, namespaces, python"]
fn a_single_pod_becomes_ready() {
    let objects = with_values(&["replicaCount=1"]).expect("good values");
    let container = container(find(&objects, "StatefulSet", "kong"));
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        assert_eq!(container[probe]["httpGet"]["port"], "status");
    }
    let probe = container["readinessProbe"]["httpGet"]["path"].as_str();
    let log = start(container, probe.expect("a path"), "200");
    assert!(!log.contains("unknown setting"), "{log}");
}

#[test]
#[ignore = "needs curl, helm, namespaces, python"]
fn a_pod_without_a_volume_waits_for_the_configuration() {
    let objects = render(&[]).expect("the default values");
    let container = container(find(&objects, "Deployment", "kong-kong"));
    start(container, "/status", "200");
    start(container, "/status/ready", "503");
}

#[test]
#[ignore = "needs curl, helm, namespaces, python"]
fn a_pod_without_a_database_starts_with_its_declarative_configuration() {
    let objects =
        with_values(&["dblessConfig.config=_format_version: '3.0'"]).expect("good values");
    assert!(!objects.iter().any(|object| object["kind"] == "StatefulSet"));
    let container = container(find(&objects, "Deployment", "kong-kong"));
    assert_eq!(variable(container, "KONG_DATABASE"), "off");
    start(container, "/status/ready", "200");
}

#[test]
#[ignore = "needs curl, namespaces, python"]
fn the_pod_of_kongs_own_chart_starts() {
    let path = root().join("tests/helm/kongs-deployment.yaml");
    let text = std::fs::read_to_string(path).expect("a text");
    let deployment = &yaml_documents(&text)[0];
    let container = container(deployment);
    let probe = container["readinessProbe"]["httpGet"]["path"].as_str();
    start(container, probe.expect("a path"), "200");
}

#[test]
#[ignore = "needs helm, python"]
fn the_values_and_names_of_the_guide_work() {
    let objects = with_values(&GUIDE).expect("the guide's values");
    let deployment = find(&objects, "Deployment", "kong-kong");
    // kubectl logs -l app=kong
    let labels = &deployment["spec"]["template"]["metadata"]["labels"];
    assert_eq!(labels["app"], "kong");
    // kubectl exec kong-0
    find(&objects, "StatefulSet", "kong");
    // kubectl port-forward svc/kong-kong-admin 8001:8001
    let ports = find(&objects, "Service", "kong-kong-admin")["spec"]["ports"].clone();
    assert_eq!(ports[0]["port"], 8001);
    find(&objects, "Service", "kong-kong-proxy");

    let container = container(deployment);
    assert_eq!(variable(container, "KONG_DATABASE"), "postgres");
    assert_eq!(variable(container, "KONG_PG_HOST"), "kong-postgresql");
    assert_eq!(variable(container, "KONG_PG_USER"), "kong");
    let password = variable(container, "KONG_PG_PASSWORD");
    let database = find(&objects, "StatefulSet", "kong-postgresql");
    let server = &database["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(variable(server, "POSTGRES_PASSWORD"), password);
    let secret = find(&objects, "Secret", "kong-postgresql");
    assert_eq!(secret["data"]["password"], "a29uZ3Bhc3M=");
}

#[test]
#[ignore = "needs helm, python"]
fn a_host_for_postgres_selects_it_as_the_database() {
    let objects = with_values(&["env.pg_host=db.internal"]).expect("valid values");
    let container = container(find(&objects, "Deployment", "kong-kong"));
    assert_eq!(variable(container, "KONG_DATABASE"), "postgres");
}

#[test]
#[ignore = "needs helm, python"]
fn the_autoscaler_alone_sets_the_number_of_pods_without_a_volume() {
    let values = [
        "autoscaling.enabled=true",
        "autoscaling.maxReplicas=9",
        "persistence.replicaCount=3",
    ];
    let objects = with_values(&values).expect("good values");
    let autoscaler = &find(&objects, "HorizontalPodAutoscaler", "kong-kong")["spec"];
    assert_eq!(autoscaler["minReplicas"], 2);
    assert_eq!(autoscaler["maxReplicas"], 9);
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "kong-kong"});
    assert_eq!(autoscaler["scaleTargetRef"], target);
    // otherwise each upgrade would reset the number
    let deployment = &find(&objects, "Deployment", "kong-kong")["spec"];
    assert_eq!(deployment["replicas"], Value::Null);
    // the autoscaler measures all pods that the selector matches
    let with_volumes = &find(&objects, "StatefulSet", "kong")["spec"];
    assert_eq!(with_volumes["replicas"], 3);
    let labels = &with_volumes["template"]["metadata"]["labels"];
    let selector = deployment["selector"]["matchLabels"].as_object();
    let mut selector = selector.expect("labels").iter();
    assert!(selector.any(|(name, value)| labels[name] != *value));

    let daemons = [values[0], "deployment.daemonset=true"];
    let error = with_values(&daemons).expect_err("daemons can't be scaled");
    assert!(error.contains("exclude each other"), "{error}");
}

#[test]
#[ignore = "needs helm, python"]
fn each_worker_gets_its_own_sockets_of_the_proxy() {
    let objects = with_values(&["proxy.addresses={0.0.0.0}"]).expect("good values");
    let deployment = container(find(&objects, "Deployment", "kong-kong"));
    assert_eq!(
        variable(deployment, "KONG_PROXY_LISTEN"),
        "0.0.0.0:8000 reuseport, 0.0.0.0:8443 http2 ssl reuseport"
    );
}

#[test]
#[ignore = "needs helm, python"]
fn the_admin_api_is_only_public_if_that_is_enabled() {
    let objects = render(&[]).expect("the default values");
    let deployment = container(find(&objects, "Deployment", "kong-kong"));
    let listen = variable(deployment, "KONG_ADMIN_LISTEN");
    assert_eq!(listen, "127.0.0.1:8001, 127.0.0.1:8444 ssl");

    let objects = with_values(&["admin.enabled=true"]).expect("good values");
    let deployment = container(find(&objects, "Deployment", "kong-kong"));
    let listen = variable(deployment, "KONG_ADMIN_LISTEN");
    assert_eq!(listen, "0.0.0.0:8444 ssl, [::]:8444 ssl");
}

#[test]
#[ignore = "needs helm, python"]
fn an_admin_api_that_other_pods_can_reach_gets_a_token() {
    let (public, certificates) = ("admin.enabled=true", "admin.tls.client.secretName=ca");
    for (values, is_generated) in [
        (&[][..], false),
        (&[public], true),
        (&[public, "env.database=off"], true),
        (&[public, "envFrom[0].secretRef.name=own"], true),
        (&[public, certificates, "admin.http.enabled=true"], true),
        (&["env.admin_listen=0.0.0.0:8001"], true),
        (&["customEnv.troop_admin_listen=0.0.0.0:8001"], true),
        (&[public, certificates], false),
        (&[public, "env.password=own"], false),
        (&[public, "customEnv.kong_password_file=/own"], false),
        (&[public, "env.enforce_rbac=off"], false),
        (&["env.admin_listen=off"], false),
    ] {
        let objects = with_values(values).expect("good values");
        let gateway = container(find(&objects, "Deployment", "kong-kong"));
        let is_used = gateway["envFrom"][0]["secretRef"]["name"] == "kong-kong-admin";
        let is_created = json!(objects)
            .to_string()
            .contains("generate_secret kong-kong-admin KONG_PASSWORD");
        assert_eq!([is_used, is_created], [is_generated; 2], "{values:?}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn the_console_is_as_closed_as_the_admin_api() {
    let certificates = ["admin.enabled=true", "admin.tls.client.secretName=ca"];
    let manager = "manager.enabled=true,manager.http.containerPort=1";
    for (values, expected) in [
        (&[][..], "127.0.0.1:8002, 127.0.0.1:8445 ssl"),
        (&["env.admin_listen=off"], "off"),
        (&certificates, "off"),
        (&["env.admin_gui_listen=0.0.0.0:1"], "0.0.0.0:1"),
        (&["manager.http.enabled=false"], "127.0.0.1:8445 ssl"),
        (
            &[manager],
            "0.0.0.0:1, [::]:1, 0.0.0.0:8445 ssl, [::]:8445 ssl",
        ),
        (&[manager, "env.admin_listen=off"], "off"),
    ] {
        let objects = with_values(values).expect("good values");
        let deployment = container(find(&objects, "Deployment", "kong-kong"));
        assert_eq!(variable(deployment, "KONG_ADMIN_GUI_LISTEN"), expected);
    }
}

#[test]
#[ignore = "needs helm, python"]
fn pods_with_a_volume_use_no_ports_of_the_host() {
    let values = [
        "deployment.daemonset=true",
        "deployment.hostNetwork=true",
        "proxy.http.hostPort=8000",
    ];
    let objects = with_values(&values).expect("good values");
    let daemons = find(&objects, "DaemonSet", "kong-kong").to_string();
    let store = find(&objects, "StatefulSet", "kong").to_string();
    for field in ["hostNetwork", "hostPort", "ClusterFirstWithHostNet"] {
        assert!(daemons.contains(field) && !store.contains(field), "{field}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn pods_start_without_the_primary_if_there_is_a_read_only_server() {
    let objects = with_values(&["env.pg_host=db.internal"]).expect("good values");
    let pod = &find(&objects, "Deployment", "kong-kong")["spec"]["template"]["spec"];
    let script = pod["initContainers"][0]["command"][2].as_str();
    let script = script.expect("a script");
    let script = format!("kong() {{ false; }}; sleep() {{ :; }}; {script}");
    for (host, starts) in [("standby", true), ("", false)] {
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).env("KONG_PG_RO_HOST", host);
        assert_eq!(output(&mut shell).success, starts);
    }
}

#[test]
#[ignore = "needs helm, python"]
fn secrets_are_not_in_the_environment_of_pods() {
    let secrets: Vec<String> = troop_settings::secret_settings()
        .map(|name| format!("env.{name}=a-secret-of-at-least-32-characters"))
        .chain(["env.database=embedded".to_owned()])
        .collect();
    let secrets: Vec<&str> = secrets.iter().map(String::as_str).collect();
    let objects = with_values(&secrets).expect("good values");
    for workload in [
        find(&objects, "Deployment", "kong-kong"),
        find(&objects, "StatefulSet", "kong"),
    ] {
        assert!(!workload.to_string().contains("a-secret-of"), "{workload}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn lists_in_env_are_separated_by_commas() {
    let objects = with_values(&["env.trusted_ips={10.0.0.0/8,::1}"]).expect("good values");
    let container = container(find(&objects, "Deployment", "kong-kong"));
    assert_eq!(variable(container, "KONG_TRUSTED_IPS"), "10.0.0.0/8,::1");
}

#[test]
#[ignore = "needs helm, python"]
fn only_settings_turn_booleans_into_on_and_off() {
    let values = r#"customEnv={"a":true,"b":false,"c":1000000,"d":"valueFrom","e":["x","y"]}"#;
    let objects = render(&["--set-json", values, "--set", "env.a=true"]).expect("good values");
    let container = container(find(&objects, "Deployment", "kong-kong"));
    let found = ["A", "B", "C", "D", "E", "KONG_A"].map(|name| variable(container, name));
    assert_eq!(
        found,
        ["true", "false", "1000000", "valueFrom", "x,y", "on"]
    );
}

#[test]
#[ignore = "needs helm, python"]
fn a_reference_can_be_written_as_a_string() {
    let object = json!({"valueFrom": {"secretKeyRef": {"name": "a", "key": "b"}}});
    let text = json!("valueFrom:\n  secretKeyRef: {name: a, key: b}\n");
    for (name, other) in [
        ("env.pg_password", "env.pg_host=db.internal"),
        ("env.pg_password", "postgresql.enabled=true"),
        ("env.pg_user", "postgresql.enabled=true"),
        ("env.password", "env.database=off"),
        ("env.status_listen", "env.database=off"),
        ("env.cluster_secret", "env.database=embedded"),
        ("customEnv.token", "env.database=off"),
    ] {
        let [expected, found] = [&object, &text].map(|value| {
            let value = format!("{name}={value}");
            let other = format!("{other},postgresql.auth.password=fixed");
            let mut objects = render(&["--set-json", &value, "--set", &other]).expect("valid");
            // the checksums differ
            for object in &mut objects {
                if let Some(metadata) = object.pointer_mut("/spec/template/metadata") {
                    *metadata = Value::Null;
                }
            }
            objects
        });
        assert_eq!(found, expected, "{name}");
    }
    let error = with_values(&["env.password=valueFrom: ["]).expect_err("not YAML");
    assert!(error.contains("valid YAML"), "{error}");
}

#[test]
#[ignore = "needs helm, python"]
fn the_target_for_the_cpu_replaces_only_that_metric() {
    let metric = |name: &str, percent: u32| {
        let target = json!({"type": "Utilization", "averageUtilization": percent});
        json!({"type": "Resource", "resource": {"name": name, "target": target}})
    };
    let metrics = json!([metric("cpu", 80), metric("memory", 70)]);
    let metrics = format!("autoscaling.metrics={metrics}");
    let values = "autoscaling.enabled=true,autoscaling.targetCPUUtilizationPercentage=50";
    let objects = render(&["--set-json", &metrics, "--set", values]).expect("good values");
    let autoscaler = &find(&objects, "HorizontalPodAutoscaler", "kong-kong")["spec"];
    let expected = json!([metric("cpu", 50), metric("memory", 70)]);
    assert_eq!(autoscaler["metrics"], expected);
}

#[test]
#[ignore = "needs helm, python"]
fn pods_restart_only_if_a_given_secret_changes() {
    let pods = |value: &str| {
        let objects = with_values(&[value]).expect("good values");
        find(&objects, "Deployment", "kong-kong")["spec"]["template"].clone()
    };
    for name in ["pg_password", "declarative_config_string", "cluster_secret"] {
        let [old, new] = ["old", "new"].map(|value| pods(&format!("env.{name}={value}")));
        assert_ne!(old, new, "{name}");
    }
    let [first, second] = ["env.password=same"; 2].map(pods);
    assert_eq!(first, second);
}

#[test]
#[ignore = "needs helm, python"]
fn all_values_of_kongs_chart_are_accepted() {
    let objects = render(&["--values", "tests/helm/kongs-values.yaml"]).expect("Kong's values");
    let container = container(find(&objects, "Deployment", "kong-kong"));
    assert_eq!(variable(container, "KONG_ROUTER_FLAVOR"), "traditional");
}

#[test]
#[ignore = "needs helm, python"]
fn the_chart_can_be_a_conditional_subchart() {
    let parent = tempfile::tempdir().expect("a folder");
    let chart = "{apiVersion: v2, name: shop, version: 1.0.0, dependencies:
        [{name: kong, version: '*', condition: kong.enabled}]}";
    std::fs::write(parent.path().join("Chart.yaml"), chart).expect("written");
    let charts = parent.path().join("charts");
    std::fs::create_dir(&charts).expect("a folder");
    std::os::unix::fs::symlink(root().join("deploy/helm"), charts.join("kong")).expect("a link");

    for enabled in [true, false] {
        let mut helm = Command::new("helm");
        helm.args(["template", "shop", ".", "--set"])
            .arg(format!("kong.enabled={enabled}"))
            .current_dir(parent.path());
        let done = output(&mut helm);
        assert!(done.success, "{}", done.stderr);
        assert_eq!(done.stdout.contains("kind: StatefulSet"), enabled);
    }
}

#[test]
#[ignore = "needs helm, python"]
fn unknown_and_unusable_values_are_named() {
    let error = with_values(&["proxy.htp.enabled=true"]).expect_err("a typo");
    assert!(error.contains("proxy") && error.contains("htp"), "{error}");

    let unusable = [
        "cluster.enabled=true",
        "udpProxy.enabled=true",
        "env.database=cassandra",
        "env.status_listen=0.0.0.0:81",
    ];
    let error = with_values(&unusable).expect_err("these can't be used");
    for (name, _) in unusable.iter().filter_map(|value| value.split_once('=')) {
        assert!(error.contains(name), "{name} is missing: {error}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn ports_for_streams_get_listeners_and_services() {
    let objects = with_values(&[
        "env.database=off",
        "proxy.stream[0].containerPort=9443,proxy.stream[0].parameters={ssl}",
        "udpProxy.enabled=true",
        "udpProxy.stream[0].containerPort=5353,udpProxy.stream[0].servicePort=53",
    ])
    .expect("valid values");
    let container = container(find(&objects, "Deployment", "kong-kong"));
    assert_eq!(
        variable(container, "KONG_STREAM_LISTEN"),
        "0.0.0.0:9443 ssl reuseport, [::]:9443 ssl reuseport, 0.0.0.0:5353 udp reuseport, \
            [::]:5353 udp reuseport"
    );
    let tcp = &find(&objects, "Service", "kong-kong-proxy")["spec"]["ports"][2];
    assert_eq!(tcp["port"], 9443);
    assert_eq!(
        find(&objects, "Service", "kong-kong-udp-proxy")["spec"]["ports"],
        json!([{"name": "streamudp-5353", "port": 53, "targetPort": 5353, "protocol": "UDP"}])
    );
}

#[test]
#[ignore = "needs helm, python"]
fn common_mistakes_name_the_right_spelling() {
    for (value, meant) in [
        ("replicas=3", "replicaCount"),
        ("proxy.type=nodeport", "NodePort"),
    ] {
        let error = with_values(&[value]).expect_err("a mistake");
        assert!(error.contains(meant), "{error}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn the_database_can_be_configured_with_variables() {
    for (values, expected) in [
        ("env.declarative_config=/a.yml", "off"),
        ("env.declarative_config_string=a", "off"),
        ("env.database=postgres,customEnv.kong_pg_host=a", "postgres"),
        (
            "env.database=postgres,envFrom[0].secretRef.name=a",
            "postgres",
        ),
    ] {
        let objects = with_values(&[values]).expect("good values");
        let container = container(find(&objects, "Deployment", "kong-kong"));
        assert_eq!(variable(container, "KONG_DATABASE"), expected, "{values}");
    }
    with_values(&["env.database=postgres"]).expect_err("no host");
}

#[test]
#[ignore = "needs helm, python"]
fn exposing_the_admin_api_requires_enabling_it() {
    for value in ["admin.ingress.enabled=true", "admin.type=LoadBalancer"] {
        let error = with_values(&[value]).expect_err("it listens on loopback");
        assert!(error.contains("admin.enabled=true"), "{error}");
        with_values(&[value, "admin.enabled=true"]).expect("good values");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn prometheus_keeps_the_names_of_services_and_tells_releases_apart() {
    let values = [
        "serviceMonitor.enabled=true",
        "serviceMonitor.relabelings[0].targetLabel=team",
    ];
    let objects = with_values(&values).expect("good values");
    let endpoint = &find(&objects, "ServiceMonitor", "kong-kong")["spec"]["endpoints"][0];
    assert_eq!(endpoint["honorLabels"], true);
    let gateway = json!({"targetLabel": "gateway", "replacement": "kong-kong"});
    let own = json!({"targetLabel": "team"});
    assert_eq!(endpoint["relabelings"], json!([gateway, own]));
}

#[test]
#[ignore = "needs helm, python"]
fn the_registry_and_the_app_label_can_be_set() {
    let values = ["image.registry=a.example", "image.tag=1", "podLabels.app=b"];
    let objects = with_values(&values).expect("good values");
    let deployment = find(&objects, "Deployment", "kong-kong");
    assert_eq!(container(deployment)["image"], "a.example/troop:1");
    let labels = &deployment["spec"]["template"]["metadata"]["labels"];
    assert_eq!(labels["app"], "b");
}

#[test]
#[ignore = "needs helm, python"]
fn pods_ask_for_no_ids_where_the_platform_assigns_them() {
    let openshift = "--api-versions=security.openshift.io/v1";
    let all = ["runAsUser", "runAsGroup", "fsGroup"];
    for (options, expected) in [
        (&[][..], &all[..]),
        (&[openshift], &[]),
        (&["--set=platformAssignsIds=true"], &[]),
        (&[openshift, "--set=platformAssignsIds=false"], &all),
        (
            &[openshift, "--set=securityContext.fsGroup=7"],
            &["fsGroup"],
        ),
    ] {
        // With PostgreSQL, the chart has every kind of pod and container.
        let objects = render(&[options, &["--set=postgresql.enabled=true"]].concat());
        let text = json!(objects.expect("good values")).to_string();

        let mut found = all.to_vec();
        found.retain(|field| text.contains(&format!("\"{field}\":")));
        assert_eq!(found, expected, "{options:?}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn a_digest_pins_the_image() {
    let digest = format!("sha256:{}", "0a".repeat(32));
    let objects = with_values(&[&format!("image.tag=1,image.digest={digest}")]);
    let objects = objects.expect("good values");
    for (kind, name) in [("StatefulSet", "kong"), ("Deployment", "kong-kong")] {
        let image = &container(find(&objects, kind, name))["image"];
        assert_eq!(*image, format!("troop:1@{digest}"));
    }

    let twice = format!("image.tag=1@{digest},image.digest={digest}");
    for values in ["image.digest=latest", &twice] {
        let error = with_values(&[values]).expect_err("bad values");
        assert!(error.contains("digest"), "{error}");
    }
}
