//! The ingress controller's settings, class, rights and definitions. `tests/kubernetes` runs it.

use serde_json::{Value, json};

use super::{GUIDE, container, find, render, variable, with_values};

const ENABLED: &str = "ingressController.enabled=true";
const NO_DEFINITIONS: &str = "ingressController.installCRDs=false";
const GATEWAY_API: &str = "--api-versions=gateway.networking.k8s.io/v1/GatewayClass";
const CLUSTER_ROLE: &str = "troop:kong:kong-kong";

fn of_kind<'a>(objects: &'a [Value], kind: &str) -> Vec<&'a Value> {
    let matching = objects.iter().filter(|object| object["kind"] == kind);
    matching.collect()
}

/// The verbs that a role allows on a resource.
fn verbs(role: &Value, resource: &str) -> Vec<Value> {
    let mut verbs = Vec::new();
    for rule in role["rules"].as_array().expect("rules") {
        let resources = rule["resources"].as_array().expect("resources");
        if resources.contains(&json!(resource)) {
            verbs.extend_from_slice(rule["verbs"].as_array().expect("verbs"));
        }
    }
    verbs
}

fn definitions(options: &[&str]) -> Vec<Value> {
    let mut objects = render(options).expect("good values");
    objects.retain(|object| object["kind"] == "CustomResourceDefinition");
    objects
}

#[test]
#[ignore = "needs helm, python"]
fn without_the_controller_everything_is_in_the_namespace() {
    let objects = render(&["--include-crds"]).expect("the default values");
    for object in &objects {
        assert_eq!(object["metadata"]["namespace"], "kong", "{object}");
    }

    let pods = find(&objects, "StatefulSet", "kong").to_string();
    assert!(!pods.contains("INGRESS") && !pods.contains("serviceAccountToken"));
}

#[test]
#[ignore = "needs helm, python"]
fn without_a_store_there_is_no_controller() {
    for values in ["env.database=off", "dblessConfig.configMap=routes"] {
        let expected = with_values(&[values]).expect("good values");
        assert_eq!(with_values(&[values, ENABLED]), Ok(expected), "{values}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn the_guides_values_give_the_controller_a_class_and_an_address() {
    let objects = with_values(&GUIDE).expect("the guide's values");
    let class = find(&objects, "IngressClass", "kong");

    for (kind, name) in [("StatefulSet", "kong"), ("Deployment", "kong-kong")] {
        let gateway = container(find(&objects, kind, name));
        assert_eq!(variable(gateway, "KONG_INGRESS_CONTROLLER"), "on");
        assert_eq!(variable(gateway, "KONG_INGRESS_CLASS"), "kong");
        let controller = variable(gateway, "KONG_INGRESS_CONTROLLER_NAME");
        assert_eq!(controller, class["spec"]["controller"]);
        let service = variable(gateway, "KONG_INGRESS_PUBLISH_SERVICE");
        find(&objects, "Service", service.as_str().expect("a name"));
    }
}

#[test]
#[ignore = "needs helm, python"]
fn only_the_gateways_container_gets_the_token() {
    let objects = with_values(&GUIDE).expect("the guide's values");
    let pod = &find(&objects, "Deployment", "kong-kong")["spec"]["template"]["spec"];

    assert_eq!(pod["automountServiceAccountToken"], false);
    let has_token = |list: &str| pod[list].to_string().contains("/serviceaccount");
    assert!(has_token("containers") && !has_token("initContainers"));
}

#[test]
#[ignore = "needs helm, python"]
fn releases_of_the_same_name_share_no_role_and_no_controller() {
    let [first, second] = ["namespace=a", "namespace=b"]
        .map(|namespace| with_values(&[ENABLED, namespace]).expect("good values"));

    for (kind, field) in [
        ("ClusterRole", "/metadata/name"),
        ("ClusterRoleBinding", "/metadata/name"),
        ("IngressClass", "/spec/controller"),
    ] {
        let [first, second] = [&first, &second].map(|all| of_kind(all, kind)[0].pointer(field));
        assert_ne!(first, second, "{kind}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn secrets_can_only_be_read_and_only_in_the_watched_namespaces() {
    let reading = ["get", "list", "watch"];
    let objects = with_values(&[ENABLED]).expect("good values");
    let everywhere = find(&objects, "ClusterRole", CLUSTER_ROLE);
    assert_eq!(verbs(everywhere, "secrets"), reading);

    let watched = "ingressController.watchNamespaces={shop,wiki,shop}";
    let objects = with_values(&[ENABLED, watched, "env.cluster_secret=a"]).expect("good values");
    let everywhere = find(&objects, "ClusterRole", CLUSTER_ROLE);
    assert!(verbs(everywhere, "secrets").is_empty());

    let mut roles = of_kind(&objects, "Role");
    roles.retain(|role| verbs(role, "secrets") == reading);
    let namespaces = roles.iter().map(|role| &role["metadata"]["namespace"]);
    assert_eq!(namespaces.collect::<Vec<_>>(), ["shop", "wiki"]);

    let gateway = container(find(&objects, "StatefulSet", "kong"));
    let setting = variable(gateway, "KONG_INGRESS_WATCH_NAMESPACES");
    assert_eq!(setting, "shop,wiki");
}

#[test]
#[ignore = "needs helm, python"]
fn the_class_and_the_rights_can_be_left_to_an_administrator() {
    let values = "ingressController.createIngressClass=false,ingressController.rbac.create=false";
    let objects = with_values(&[ENABLED, values, NO_DEFINITIONS]).expect("good values");
    for object in &objects {
        assert_eq!(object["metadata"]["namespace"], "kong", "{object}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn the_controller_can_do_without_a_cluster_role() {
    let values =
        "ingressController.rbac.enableClusterRoles=false,ingressController.watchNamespaces={a}";
    let objects = with_values(&[ENABLED, values]).expect("good values");
    assert!(of_kind(&objects, "ClusterRole").is_empty());

    let gateway = container(find(&objects, "StatefulSet", "kong"));
    let setting = variable(gateway, "KONG_INGRESS_WATCH_CLUSTER_OBJECTS");
    assert_eq!(setting, "off");
}

#[test]
#[ignore = "needs helm, python"]
fn a_gateway_class_is_only_created_where_gateway_api_is_installed() {
    let objects = with_values(&[ENABLED]).expect("good values");
    assert!(of_kind(&objects, "GatewayClass").is_empty());

    let objects = render(&[GATEWAY_API, "--set", ENABLED]).expect("good values");
    let controller = &find(&objects, "GatewayClass", "kong")["spec"]["controllerName"];
    let gateway = container(find(&objects, "StatefulSet", "kong"));
    assert_eq!(
        variable(gateway, "KONG_INGRESS_CONTROLLER_NAME"),
        *controller
    );

    for values in ["createIngressClass=false", "gateways.createClass=false"] {
        let values = format!("{ENABLED},ingressController.{values}");
        let objects = render(&[GATEWAY_API, "--set", &values]).expect("good values");
        assert!(of_kind(&objects, "GatewayClass").is_empty(), "{values}");
    }
}

#[test]
#[ignore = "needs helm, python"]
fn the_services_of_gateways_select_the_pods_and_belong_to_the_release() {
    let annotation = "ingressController.gateways.service.annotations.internal=true";
    let objects = with_values(&[ENABLED, annotation]).expect("good values");
    let gateway = container(find(&objects, "StatefulSet", "kong"));
    let template = variable(gateway, "KONG_INGRESS_GATEWAY_SERVICE");
    let template: Value = serde_json::from_str(template.as_str().expect("a text")).expect("JSON");

    let proxy = find(&objects, "Service", "kong-kong-proxy");
    assert_eq!(template["spec"]["selector"], proxy["spec"]["selector"]);
    assert_eq!(template["spec"]["type"], "LoadBalancer");
    assert_eq!(template["metadata"]["annotations"]["internal"], "true");
    let owner = &template["metadata"]["ownerReferences"][0]["name"];
    find(&objects, "Service", owner.as_str().expect("a name"));
}

#[test]
#[ignore = "needs helm, python"]
fn services_can_only_be_written_in_the_own_namespace() {
    let objects = with_values(&[ENABLED]).expect("good values");
    let everywhere = find(&objects, "ClusterRole", CLUSTER_ROLE);
    assert_eq!(verbs(everywhere, "services"), ["list", "watch"]);

    let own = find(&objects, "Role", "kong-kong-ingress");
    assert!(verbs(own, "services").contains(&json!("create")));
}

#[test]
#[ignore = "needs helm, python"]
fn definitions_keep_unknown_fields() {
    let all = definitions(&["--set", ENABLED]);
    assert_eq!(all.len(), 5);

    for definition in all {
        let schema = &definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        let properties = schema["properties"].as_object().expect("properties");
        for part in properties.values().chain([schema]) {
            let keeps = part["x-kubernetes-preserve-unknown-fields"] == true;
            assert!(keeps || part["type"] != "object", "{part}");
        }
    }
}

#[test]
#[ignore = "needs helm, python"]
fn only_missing_definitions_are_added() {
    let present = "--api-versions=configuration.konghq.com/v1/KongPlugin";
    let added = definitions(&["--include-crds", present, "--set", ENABLED]);
    assert_eq!(added.len(), 4);
    for definition in added {
        assert_ne!(definition["spec"]["names"]["kind"], "KongPlugin");
        // Argo CD won't find it in the next manifests.
        let annotations = &definition["metadata"]["annotations"];
        let options = &annotations["argocd.argoproj.io/sync-options"];
        assert_eq!(options, "Prune=false,Delete=false");
    }

    assert!(definitions(&["--set", ENABLED, "--set", NO_DEFINITIONS]).is_empty());
}

#[test]
#[ignore = "needs helm, python"]
fn values_that_the_controller_cannot_honor_are_named() {
    for value in [
        "deployment.serviceAccount.create=false",
        "ingressController.rbac.enableClusterRoles=false",
        "ingressController.env.watch_namespace=shop",
        "ingressController.args={--watch-namespace}",
        "ingressController.watchNamespace=shop",
    ] {
        let (name, _) = value.split_once('=').expect("a name");
        let error = with_values(&[ENABLED, value]).expect_err(value);
        assert!(error.contains(name), "{error}");

        with_values(&[value]).expect("without the controller, they don't matter");
    }
}
