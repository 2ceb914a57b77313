//! How many pods the chart runs, how they find each other, and what it says about them.
//! `tests/kubernetes` runs them.

use serde_json::{Value, json};

use super::{container, find, render, variable, with_values};

fn stateful_set(values: &str) -> Value {
    let objects = with_values(&[values]).expect("good values");
    find(&objects, "StatefulSet", "kong").clone()
}

/// What Helm prints after the installation, with punctuation escaped. `helm template` leaves it
/// out, and a dry run of Helm 3 needs a cluster.
pub(super) fn notes(values: &str) -> String {
    let text = r#"{{ include "kong/templates/NOTES.txt" . | urlquery }}"#;
    let object = json!({"kind": "Notes", "metadata": {"name": "notes"}, "text": text});
    let extra = format!("extraObjects=[{object}]");
    let objects = render(&["--set", values, "--set-json", &extra]).expect("good values");
    let text = find(&objects, "Notes", "notes")["text"].to_string();
    text.replace('+', " ")
}

#[test]
#[ignore = "needs helm, python"]
fn pods_are_divided_as_the_readme_says() {
    for (values, expected) in [
        ("", [3, 0]),
        ("replicaCount=5", [5, 0]),
        ("replicaCount=1", [1, 0]),
        ("replicaCount=0", [1, 0]),
        ("persistence.replicaCount=1", [1, 1]),
        ("persistence.replicaCount=3,replicaCount=0", [3, 0]),
        ("persistence.replicaCount=2,replicaCount=4", [2, 4]),
        ("proxy.http.hostPort=80", [3, 1]),
        ("proxy.http.hostPort=80,replicaCount=2", [2, 0]),
        ("env.pg_host=a", [1, 2]),
        ("env.pg_host=a,replicaCount=1", [0, 1]),
        ("env.pg_host=a,persistence.replicaCount=2", [2, 1]),
        ("env.database=off", [0, 1]),
        ("env.database=off,replicaCount=0", [0, 0]),
        ("env.database=off,replicaCount=4", [0, 4]),
    ] {
        let objects = with_values(&[values]).expect("good values");
        let found = ["StatefulSet", "Deployment"].map(|kind| {
            let workload = objects.iter().find(|object| object["kind"] == kind);
            // 1 is the default of Kubernetes
            workload.map_or(0, |found| found["spec"]["replicas"].as_u64().unwrap_or(1))
        });
        assert_eq!(found, expected, "{values}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn all_pods_have_the_service_and_the_pods_with_a_volume_as_seeds() {
    let objects = with_values(&["persistence.replicaCount=2"]).expect("good values");
    for (kind, name) in [("StatefulSet", "kong"), ("Deployment", "kong-kong")] {
        let container = container(find(&objects, kind, name));
        assert_eq!(
            variable(container, "KONG_CLUSTER_SEEDS"),
            "kong-kong-nodes:8005, kong-0.kong-kong-nodes:8005, kong-1.kong-kong-nodes:8005"
        );
        assert_eq!(variable(container, "KONG_CLUSTER_SEEDS_COMPLETE"), "on");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn other_seeds_are_not_assumed_to_be_complete() {
    for values in [
        "env.cluster_seeds=a:1",
        "customEnv.troop_cluster_seeds=a:1",
        "env.pg_host=a",
    ] {
        let text = stateful_set(values).to_string();
        assert!(!text.contains("SEEDS_COMPLETE"), "{values}");
    }
    let workload = stateful_set("env.cluster_seeds_complete=false");
    let complete = variable(container(&workload), "KONG_CLUSTER_SEEDS_COMPLETE");
    assert_eq!(complete, "off");
}

#[test]
#[ignore = "needs helm, python"]
fn scaling_above_three_restarts_no_pod() {
    let [three, five] = ["replicaCount=3", "replicaCount=5"].map(stateful_set);
    assert_eq!(three["spec"]["template"], five["spec"]["template"]);
}

/// Kubernetes would reject the upgrade of a release.
#[test]
#[ignore = "needs helm, python"]
fn immutable_fields_of_the_stateful_set_stay_as_released() {
    let mut spec = stateful_set("deployment.revisionHistoryLimit=2")["spec"].take();
    for mutable in ["replicas", "template"] {
        spec.as_object_mut().expect("an object").remove(mutable);
    }
    let resources = json!({"requests": {"storage": "2Gi"}});
    let released = json!({
        "serviceName": "kong-kong-nodes",
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": {
            "app.kubernetes.io/name": "kong",
            "app.kubernetes.io/instance": "kong",
            "app.kubernetes.io/component": "store",
        }},
        "volumeClaimTemplates": [{
            "metadata": {"name": "data"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": resources},
        }],
    });
    assert_eq!(spec, released);
}

#[test]
#[ignore = "needs helm, python"]
fn equal_pods_get_the_values_of_the_deployment() {
    let workload = stateful_set(
        "replicaCount=3,deployment.hostNetwork=true,proxy.http.hostPort=8000,\
         deployment.minReadySeconds=7,deploymentAnnotations.a=true",
    );
    assert_eq!(workload["metadata"]["annotations"]["a"], "true");
    assert_eq!(workload["spec"]["minReadySeconds"], 7);
    assert_eq!(workload["spec"]["template"]["spec"]["hostNetwork"], true);
    let ports = container(&workload)["ports"].as_array().expect("ports");
    assert!(ports.iter().any(|port| port["hostPort"] == 8000));
}

#[test]
#[ignore = "needs helm, python"]
fn probes_of_the_admin_api_go_to_the_status_api() {
    let objects = render(&["--values", "tests/helm/high-availability.yaml"]).expect("good values");
    let container = container(find(&objects, "StatefulSet", "kong"));
    for (probe, path, delay) in [
        ("livenessProbe", "/status", 30),
        ("readinessProbe", "/status/ready", 10),
    ] {
        let probe = &container[probe];
        assert_eq!(probe["httpGet"], json!({"path": path, "port": 8100}));
        assert_eq!(probe["initialDelaySeconds"], delay);
    }
    let listen = variable(container, "KONG_ADMIN_LISTEN");
    assert_eq!(listen, "127.0.0.1:8001, 127.0.0.1:8444 ssl");
}

#[test]
#[ignore = "needs helm, python"]
fn the_notes_say_what_values_do_not_provide() {
    let defaults = notes("");
    for (values, text) in [
        ("ingressController.enabled=true", "To use Gateway API"),
        (
            "ingressController.enabled=true,ingressController.image.tag=1",
            "ingressController.image",
        ),
        (
            "ingressController.enabled=true,env.database=off",
            "No ingress controller",
        ),
        ("persistence.replicaCount=1", "can be lost"),
        ("replicaCount=1", "Requests fail while it restarts"),
        ("updateStrategy.type=Recreate", "one at a time"),
    ] {
        assert!(notes(values).contains(text), "{values}");
        assert!(!defaults.contains(text), "{text}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn without_complete_seeds_pods_without_a_volume_do_not_find_each_other() {
    let values = ["persistence.replicaCount=1,env.cluster_seeds_complete=off"];
    let objects = with_values(&values).expect("good values");
    let container = container(find(&objects, "Deployment", "kong-kong"));
    assert_eq!(
        variable(container, "KONG_CLUSTER_SEEDS"),
        "kong-0.kong-kong-nodes:8005"
    );
}

#[test]
#[ignore = "needs helm, python"]
fn the_autoscaler_scales_the_equal_pods() {
    for (values, minimum) in [
        ("", 3),
        ("autoscaling.minReplicas=2", 2),
        ("autoscaling.maxReplicas=2", 2),
    ] {
        let objects = with_values(&["autoscaling.enabled=true", values]).expect("good values");
        assert!(objects.iter().all(|object| object["kind"] != "Deployment"));

        let autoscaler = &find(&objects, "HorizontalPodAutoscaler", "kong-kong")["spec"];
        let target = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "kong"});
        assert_eq!(autoscaler["scaleTargetRef"], target);
        assert_eq!(autoscaler["minReplicas"], minimum);

        // A number would overrule the autoscaler with each sync.
        let scaled = &find(&objects, "StatefulSet", "kong")["spec"];
        assert_eq!(scaled.get("replicas"), None);

        // In particular, the seeds only name pods that always exist.
        let fixed = stateful_set(&format!("replicaCount={minimum}"));
        assert_eq!(scaled["template"], fixed["spec"]["template"]);
    }
}

#[test]
#[ignore = "needs helm, python"]
fn the_cluster_is_named_after_the_namespace_and_the_release() {
    for (values, expected) in [
        ("", "kong/kong"),
        ("namespace=edge", "edge/kong"),
        ("env.cluster_name=own", "own"),
    ] {
        let name = variable(container(&stateful_set(values)), "KONG_CLUSTER_NAME");
        assert_eq!(name, expected);
    }
}

#[test]
#[ignore = "needs helm, python"]
fn two_or_more_pods_are_evicted_one_at_a_time_by_default() {
    for (values, has_budget) in [
        ("", true),
        ("replicaCount=2", true),
        ("env.pg_host=a", true),
        ("env.database=off,autoscaling.enabled=true", true),
        ("podDisruptionBudget=null", true),
        ("replicaCount=1", false),
        ("env.database=off", false),
        ("deployment.daemonset=true", false),
        ("podDisruptionBudget.enabled=false", false),
        ("extraObjects[0].kind=PodDisruptionBudget", false),
    ] {
        let objects = with_values(&[values]).expect("good values");
        let budget = objects.iter().find(|object| {
            object["kind"] == "PodDisruptionBudget" && object["metadata"]["name"] == "kong-kong"
        });
        let limit = budget.map(|budget| budget["spec"]["maxUnavailable"].clone());
        assert_eq!(limit, has_budget.then(|| json!(1)), "{values}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn the_notes_warn_if_troop_gets_no_addresses_of_clients() {
    for (values, warns) in [
        ("proxy.type=LoadBalancer", false),
        ("proxy.externalTrafficPolicy=Cluster", true),
        ("proxy.type=NodePort", true),
        ("proxy.type=NodePort,env.trusted_ips=10.0.0.0/8", false),
    ] {
        let text = notes(values);
        assert_eq!(text.contains("externalTrafficPolicy"), warns, "{values}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn a_new_load_balancer_keeps_the_addresses_of_clients() {
    for (values, expected) in [
        ("", json!("Local")),
        ("ingressController.enabled=true", json!("Local")),
        ("proxy.externalTrafficPolicy=Cluster", json!("Cluster")),
        ("proxy.type=ClusterIP", Value::Null),
    ] {
        let objects = with_values(&[values]);
        let objects = objects.expect("good values");
        let spec = &find(&objects, "Service", "kong-kong-proxy")["spec"];
        assert_eq!(spec["externalTrafficPolicy"], expected, "{values:?}");
    }
}
