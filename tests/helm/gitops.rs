//! What the chart renders without access to Kubernetes. `tests/kubernetes` applies it.

use serde_json::{Value, json};

use super::{container, find, variable, with_values};

fn job(values: &str) -> Option<Value> {
    let objects = with_values(&[values]).expect("good values");
    objects.into_iter().find(|object| object["kind"] == "Job")
}

#[test]
#[ignore = "needs helm, python"]
fn rendering_twice_gives_the_same_objects_and_no_generated_secret() {
    for values in ["", "postgresql.enabled=true", "autoscaling.enabled=true"] {
        let [first, second] = [[values]; 2].map(|all| with_values(&all).expect("good values"));
        assert_eq!(first, second, "{values}");
        assert!(first.iter().all(|object| object["kind"] != "Secret"));
    }
}

#[test]
#[ignore = "needs helm, python"]
fn the_job_may_only_touch_the_secret_that_pods_wait_for() {
    for (values, name) in [
        ("", "KONG_CLUSTER_SECRET"),
        ("postgresql.enabled=true", "KONG_PG_PASSWORD"),
    ] {
        let objects = with_values(&[values]).expect("good values");
        let source = variable(container(find(&objects, "StatefulSet", "kong")), name);

        let expected = json!([{
            "apiGroups": [""],
            "resources": ["secrets"],
            "resourceNames": [source["secretKeyRef"]["name"]],
            "verbs": ["create", "patch"],
        }]);
        let role = find(&objects, "Role", "kong-kong-prepare");
        assert_eq!(role["rules"], expected);
    }
}

#[test]
#[ignore = "needs helm, python"]
fn there_is_no_job_if_nothing_is_generated() {
    for values in [
        "env.cluster_secret=given",
        "env.cluster_secret.valueFrom.secretKeyRef.name=own",
        "env.database=off",
        "postgresql.enabled=true,env.pg_password=given",
        "postgresql.enabled=true,postgresql.auth.existingSecret=own",
    ] {
        assert_eq!(job(values), None, "{values}");
    }
}

/// Kubernetes would reject a change to the pod of the existing Job.
#[test]
#[ignore = "needs helm, python"]
fn a_job_with_another_image_has_another_name() {
    let [old, new] = ["image.tag=1", "image.tag=2"].map(|tag| job(tag).expect("a Job"));
    assert_eq!(container(&new)["image"], "troop:2");
    assert_ne!(old["metadata"]["name"], new["metadata"]["name"]);
}

#[test]
#[ignore = "needs helm, python"]
fn given_secrets_stay_out_of_the_secret_of_the_job() {
    for (values, name) in [
        ("env.password=a", "kong-kong-env"),
        ("env.password=a,env.cluster_secret=given", "kong-kong"),
    ] {
        let objects = with_values(&[values]).expect("good values");
        assert_eq!(find(&objects, "Secret", name)["data"]["password"], "YQ==");

        let container = container(find(&objects, "StatefulSet", "kong"));
        let source = variable(container, "KONG_PASSWORD");
        assert_eq!(source["secretKeyRef"]["name"], name);
    }
}
