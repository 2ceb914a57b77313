//! The Deployment of followers. `tests/kubernetes` scales it under traffic.

use serde_json::{Value, json};
use support::{Folder, program, shell};

use super::replicas::notes;
use super::{GUIDE, container, find, render, start, variable, with_values};

const FOLLOWERS: &str = "kong-kong-followers";
const ENABLED: &str = "followers.enabled=true,followers.resources.requests.cpu=1";

fn with_followers(values: &str) -> Vec<Value> {
    with_values(&[ENABLED, values]).expect("good values")
}

/// The names of the workloads whose pods have all of these labels.
fn selected<'a>(objects: &'a [Value], selector: &Value) -> Vec<&'a str> {
    let selector = selector.as_object().expect("labels");
    let workloads = objects.iter().filter(|object| {
        let labels = &object["spec"]["template"]["metadata"]["labels"];
        selector.iter().all(|(name, value)| labels[name] == *value)
    });

    let mut names = Vec::from_iter(workloads.filter_map(|one| one["metadata"]["name"].as_str()));
    names.sort();
    names
}

#[test]
#[ignore = "needs helm, python"]
fn only_clients_are_sent_to_followers() {
    let members = vec!["kong", "kong-kong"];
    for values in ["", "postgresql.enabled=true", "podLabels.app=own"] {
        let objects = with_followers(&format!("podDisruptionBudget.enabled=true,{values}"));
        let of_service = |name: &str| {
            let selector = &find(&objects, "Service", name)["spec"]["selector"];
            selected(&objects, selector)
        };
        let of_budget = |name: &str| {
            let selector = &find(&objects, "PodDisruptionBudget", name)["spec"]["selector"];
            selected(&objects, &selector["matchLabels"])
        };

        let all = ["kong", "kong-kong", FOLLOWERS];
        assert_eq!(of_service("kong-kong-proxy"), all, "{values}");
        for name in ["kong-kong-admin", "kong-kong-nodes", "kong-kong-members"] {
            assert_eq!(of_service(name), members, "{name} with {values}");
        }

        // Kubernetes refuses to evict a pod that has two budgets.
        assert_eq!(of_budget("kong-kong"), members, "{values}");
        assert_eq!(of_budget(FOLLOWERS), [FOLLOWERS], "{values}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn followers_get_the_settings_of_members_but_not_their_secrets() {
    let objects = with_followers(
        "postgresql.enabled=true,env.pg_password=a,env.password=b,customEnv.kong_pg_ro_password=c,\
        env.log_level=info,env.cluster_max_isolation=1h,env.headers=off,\
        followers.env.headers=latency_tokens,followers.env.ssl_cert_key=private",
    );
    let deployment = find(&objects, "Deployment", FOLLOWERS);
    let follower = container(deployment);
    for (name, expected) in [
        ("KONG_LOG_LEVEL", "info"),
        ("KONG_CLUSTER_MAX_ISOLATION", "1h"),
        ("KONG_HEADERS", "latency_tokens"),
        ("KONG_CLUSTER_FOLLOW", "kong-kong-members:8005"),
        ("KONG_ADMIN_LISTEN", "off"),
    ] {
        assert_eq!(variable(follower, name), expected, "{name}");
    }
    for word in ["PASSWORD", "KONG_PG_", "private", "migrations"] {
        assert!(!deployment.to_string().contains(word), "{word}");
    }

    let member = container(find(&objects, "StatefulSet", "kong"));
    assert_eq!(variable(member, "KONG_HEADERS"), "off");
    let key = &variable(follower, "KONG_SSL_CERT_KEY")["secretKeyRef"];
    let secret = find(&objects, "Secret", key["name"].as_str().expect("a name"));
    assert_eq!(secret["data"], json!({"ssl_cert_key": "cHJpdmF0ZQ=="}));
}

#[test]
#[ignore = "needs helm, python"]
fn followers_inherit_no_secret_that_only_members_use() {
    let values = "secretVolumes={admin,admin-too,plugin},\
        extraSecrets[0].name=database,extraSecrets[0].mountPath=/database/,\
        envFrom[0].secretRef.name=variables,customEnv.kong_pg_ssl_cert=/database/tls.crt,\
        env.admin_ssl_cert=/etc/secrets/admin/tls.crt,\
        env.admin_gui_ssl_cert=/etc/secrets/admin-too/tls.crt,\
        env.ssl_cert=/etc/secrets/admin-too/tls.crt";
    let secrets_of = |workload: &Value| -> Vec<Value> {
        let volumes = workload["spec"]["template"]["spec"]["volumes"].as_array();
        let volumes = volumes.expect("volumes").iter();
        let secrets = volumes.filter(|volume| volume["secret"].is_object());
        secrets.map(|volume| volume["name"].clone()).collect()
    };

    let objects = with_followers(values);
    let members = find(&objects, "StatefulSet", "kong");
    let followers = find(&objects, "Deployment", FOLLOWERS);
    assert_eq!(
        secrets_of(members),
        ["admin", "admin-too", "plugin", "database"]
    );
    assert_eq!(secrets_of(followers), ["admin-too", "plugin"]);

    for name in ["KONG_PG_PASSWORD", "TROOP_PASSWORD", "KONG_CLUSTER_SECRET"] {
        assert_eq!(variable(container(followers), name), "", "{name}");
    }
    assert!(!members.to_string().contains("KONG_PG_PASSWORD"));

    let text = notes(&format!("{ENABLED},{values}"));
    assert!(text.contains("variables%2C admin-too%2C plugin."), "{text}");

    let chosen = with_followers(&format!("{values},followers.secretVolumes={{admin}}"));
    assert_eq!(
        secrets_of(find(&chosen, "Deployment", FOLLOWERS)),
        ["admin"]
    );
}

#[test]
#[ignore = "needs helm, python"]
fn followers_serve_beside_the_controller_without_its_permissions() {
    let objects = with_followers(&format!(
        "{},env.ingress_nginx_annotations=on,followers.networkPolicy.enabled=true,\
        deployment.serviceAccount.automountServiceAccountToken=true",
        GUIDE.join(",")
    ));
    let member = container(find(&objects, "StatefulSet", "kong"));
    assert_eq!(variable(member, "KONG_INGRESS_CONTROLLER"), "on");

    let followers = find(&objects, "Deployment", FOLLOWERS);
    let pod = &followers["spec"]["template"]["spec"];
    assert_eq!(pod["automountServiceAccountToken"], false);
    for word in [
        "KONG_INGRESS_CONTROLLER",
        "KONG_INGRESS_CLASS",
        "serviceAccountToken",
    ] {
        assert!(!pod.to_string().contains(word), "{word}");
    }

    let as_nginx = variable(container(followers), "KONG_INGRESS_NGINX_ANNOTATIONS");
    assert_eq!(as_nginx, "on");

    // The services of Gateways select followers too, so these must open the same ports.
    let ports = variable(container(followers), "KONG_LISTENER_PORTS");
    assert_eq!(ports, variable(member, "KONG_LISTENER_PORTS"));
    let open = &find(&objects, "NetworkPolicy", FOLLOWERS)["spec"]["ingress"][0]["ports"];
    let range = json!({"port": 20_000, "endPort": 20_999, "protocol": "TCP"});
    assert!(open.as_array().expect("ports").contains(&range));
}

#[test]
#[ignore = "needs helm, python"]
fn members_accept_the_generated_secret_of_followers_with_one_kind_of_rights() {
    let names = ["cluster_follower_secret", "cluster_read_only_secret"];
    for (is_read_only, [used, unused]) in [(false, names), (true, [names[1], names[0]])] {
        let objects = with_followers(&format!("followers.readOnly={is_read_only}"));
        let expected = json!({"secretKeyRef": {"name": FOLLOWERS, "key": used}});
        let name = format!("KONG_{}", used.to_uppercase());
        let member = container(find(&objects, "StatefulSet", "kong"));
        assert_eq!(variable(member, &name), expected);
        let followers = find(&objects, "Deployment", FOLLOWERS);
        assert_eq!(variable(token_container(followers), &name), expected);

        let text = json!(objects).to_string().to_lowercase();
        assert!(text.contains(&format!("generate_secret {FOLLOWERS} {used}")));
        assert!(!text.contains(unused));
        let followers = find(&objects, "Deployment", FOLLOWERS).to_string();
        assert!(!followers.contains("KONG_CLUSTER_SECRET"));
    }
}

fn token_container(followers: &Value) -> &Value {
    &followers["spec"]["template"]["spec"]["initContainers"][0]
}

#[test]
#[ignore = "needs helm, python"]
fn the_gateway_of_a_follower_only_gets_a_token() {
    let secret = "0123456789abcdef".repeat(4);
    for (values, name, start) in [
        ("", "KONG_CLUSTER_FOLLOWER_SECRET", "troop-follower-token-"),
        (
            "env.cluster_follower_secret=own",
            "KONG_CLUSTER_FOLLOWER_SECRET",
            "troop-follower-token-",
        ),
        (
            "followers.readOnly=true",
            "KONG_CLUSTER_READ_ONLY_SECRET",
            "troop-read-only-token-",
        ),
    ] {
        let objects = with_followers(values);
        let followers = find(&objects, "Deployment", FOLLOWERS);
        assert_eq!(
            variable(container(followers), name),
            "/follower-token/token"
        );
        assert!(!container(followers).to_string().contains("secretKeyRef"));

        let folder = Folder::create();
        let script = token_container(followers)["command"][2].as_str();
        let script = script.expect("a script").replacen("troop", program(), 1);
        let script = script.replace("/follower-token/token", &folder.path("token"));
        let done = shell(&format!(
            "KONG_PREFIX={} {name}={secret} {script}",
            folder.path("prefix")
        ));
        assert!(done.success, "{done:?}");
        assert!(folder.read("token").starts_with(start));
    }

    let objects = with_followers("followers.env.cluster_follower_secret=a-token");
    assert!(token_container(find(&objects, "Deployment", FOLLOWERS)).is_null());
}

#[test]
#[ignore = "needs helm, python"]
fn scaling_followers_changes_only_their_autoscaler() {
    let before = with_followers("");
    let after = with_followers("followers.minReplicas=30,followers.maxReplicas=300");

    let changed = Vec::from_iter(after.iter().filter(|object| !before.contains(object)));
    let autoscaler = find(&after, "HorizontalPodAutoscaler", FOLLOWERS);
    assert_eq!(changed, [autoscaler]);
    assert_eq!(autoscaler["spec"]["maxReplicas"], 300);

    // With that field, each upgrade would reset the number of pods.
    let deployment = &find(&after, "Deployment", FOLLOWERS)["spec"];
    assert_eq!(deployment["replicas"], Value::Null);
}

#[test]
#[ignore = "needs helm, python"]
fn followers_are_not_tied_to_the_machines_of_members() {
    let objects = with_followers(
        "replicaCount=3,deployment.hostNetwork=true,proxy.http.hostPort=8000,\
        affinity.nodeAffinity.marker=a,topologySpreadConstraints[0].topologyKey=zone",
    );
    let members = find(&objects, "StatefulSet", "kong").to_string();
    let followers = find(&objects, "Deployment", FOLLOWERS).to_string();
    for word in ["hostNetwork", "hostPort", "marker", "zone"] {
        let is_only_for_members = members.contains(word) && !followers.contains(word);
        assert!(is_only_for_members, "{word}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn the_network_policy_lets_followers_serve_and_reach_their_members() {
    let objects = with_followers(
        "followers.networkPolicy.enabled=true,followers.networkPolicy.egress[0].ports[0].port=443,\
        proxy.stream[0].containerPort=9443",
    );
    let policy = &find(&objects, "NetworkPolicy", FOLLOWERS)["spec"];
    let pods = &policy["podSelector"]["matchLabels"];
    assert_eq!(selected(&objects, pods), [FOLLOWERS]);

    let open = [8000, 8443, 8100, 9443].map(|port| json!({"port": port, "protocol": "TCP"}));
    assert_eq!(policy["ingress"], json!([{"ports": open}]));

    let members = &policy["egress"][0]["to"][0]["podSelector"]["matchLabels"];
    assert_eq!(selected(&objects, members), ["kong", "kong-kong"]);
    assert_eq!(policy["egress"][2], json!({"ports": [{"port": 443}]}));
}

#[test]
#[ignore = "needs helm, python"]
fn values_with_which_followers_cannot_work_are_named() {
    for (values, name) in [
        ("env.database=off", "requires a database"),
        ("env.role=control_plane", "env.role"),
        ("followers.minReplicas=21", "followers.maxReplicas"),
        ("followers.resources.requests.cpu=", "requests.cpu"),
        ("followers.env.database=off", "followers.env.database"),
        ("followers.replicaCount=3", "replicaCount"),
    ] {
        let error = with_values(&[ENABLED, values]).expect_err(values);
        assert!(error.contains(name), "{error}");
    }

    let fixed = "--set=followers.enabled=true,followers.maxReplicas=2";
    render(&[fixed]).expect("a fixed number needs no requests");
}

/// Otherwise, Kubernetes would restart it all the time, or send it clients.
#[test]
#[ignore = "needs curl, helm, namespaces, python"]
fn a_follower_without_a_member_is_alive_but_not_ready() {
    let objects = with_followers("ingressController.enabled=true,envFrom[0].secretRef.name=a");
    let follower = container(find(&objects, "Deployment", FOLLOWERS));
    for (probe, status) in [("livenessProbe", "200"), ("readinessProbe", "503")] {
        let path = follower[probe]["httpGet"]["path"].as_str();
        let log = start(follower, path.expect("a path"), status);
        assert!(!log.contains("unknown setting"), "{log}");
    }
}
