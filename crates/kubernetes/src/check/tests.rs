use clap::Parser;

use super::{CheckOptions, CheckReport, Manifests, check};
use crate::translate::tests::schemas;

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    options: CheckOptions,
}

fn options(arguments: &[&str]) -> CheckOptions {
    CommandLine::parse_from([&["check"], arguments].concat()).options
}

fn report(text: &str, arguments: &[&str]) -> CheckReport {
    let options = options(&[arguments, &["-"]].concat());
    let mut manifests = Manifests::new(&options.namespace);
    manifests.read_text("shop.yaml", text);
    CheckReport::of(manifests, &options, schemas())
}

const SHOP: &str = "\
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
  annotations: {konghq.com/plugins: keys}
spec:
  ingressClassName: kong
  tls: [{hosts: [shop.test], secretName: shop}]
  rules:
  - host: shop.test
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
--- # a comment
apiVersion: configuration.konghq.com/v1
kind: KongPlugin
metadata: {name: keys}
plugin: key-auth
";

#[test]
fn served_routes_are_listed_with_their_plugins() {
    let report = report(SHOP, &["-n", "shop"]);
    let served = "  Ingress shop/web: shop.test / -> shop.web.80 with key-auth";
    assert_eq!(report.lines()[..2], ["Served:", served]);
    assert!(!report.has_failed());
}

#[test]
fn an_error_names_file_object_and_field() {
    let report = report(&format!("{SHOP}config: {{key_name: a}}"), &[]);
    let problems = report.json()["problems"].take();
    let mut problems = problems.as_array().unwrap().iter();
    let problem = problems.find(|problem| problem["object"] == "KongPlugin default/keys");
    assert_eq!(problem.unwrap()["place"], "shop.yaml:19");
    assert_eq!(problem.unwrap()["field"], "config.key_name");

    let refused = ["Refused:", "  Ingress default/web: shop.test /"];
    assert_eq!(report.lines()[..2], refused);
    assert!(report.has_failed());
}

#[test]
fn a_missing_secret_is_only_a_warning_by_default() {
    assert_eq!(report(SHOP, &[]).json()["problems"][0]["level"], "warning");
    assert!(report(SHOP, &["--strict"]).has_failed());
    let required = report(SHOP, &["--require-secrets"]).json();
    assert_eq!(required["problems"][0]["reason"], "NotFound");
    assert!(required["routes"][0]["service"].is_null());
}

#[test]
fn a_check_that_finds_nothing_of_its_class_fails() {
    let classless = SHOP.replace("ingressClassName: kong", "");
    let skipped = report(&classless, &[]);
    assert_eq!(
        skipped.unused,
        ["Ingress default/web", "KongPlugin default/keys"]
    );
    assert!(skipped.has_failed());
    assert!(!report(&classless, &["--default-class"]).has_failed());
}

#[test]
fn routes_are_checked_without_their_gateway() {
    let route = "\
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: edge, namespace: infra, sectionName: https}]
  rules:
  - matches: [{path: {type: Exact, value: /old}}]
    filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]
  - backendRefs: [{name: missing, port: 80}]
";
    let report = report(route, &[]);
    let expected = [
        "Served:",
        r#"  HTTPRoute default/web: on infra.edge_https if http.path == "/old" with route-filters"#,
        "",
        "Refused:",
        r#"  HTTPRoute default/web: on infra.edge_https if http.path ^= "/""#,
    ];
    assert_eq!(report.lines()[..5], expected);

    let fields = Vec::from_iter(report.findings.iter().map(|finding| finding.field.as_str()));
    assert_eq!(
        fields,
        ["spec.parentRefs[0]", "spec.rules[1].backendRefs[0]"]
    );
}

#[test]
fn a_broken_document_hides_no_other_one() {
    let report = report(&format!("a: [\n---\n{SHOP}"), &[]);
    assert!(report.findings[0].message.starts_with("invalid YAML"));
    assert_eq!(report.routes.len(), 1);
    assert!(report.has_failed());
}

#[test]
fn lists_are_read_and_foreign_kinds_are_named() {
    let list = r#"{"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "extensions/v1beta1", "kind": "Ingress", "metadata": {"name": "a"}},
        {"apiVersion": "gateway.networking.k8s.io/v1alpha1", "kind": "TCPRoute",
            "metadata": {"name": "b"}},
        {"apiVersion": "configuration.konghq.com/v1", "kind": "KongCredential",
            "metadata": {"name": "c"}},
        {"apiVersion": "serving.knative.dev/v1", "kind": "Service", "metadata": {"name": "d"}}]}"#;
    let findings = report(list, &[]).findings;
    let objects = Vec::from_iter(findings.iter().map(|finding| finding.object.as_str()));
    assert_eq!(objects, ["Ingress a", "TCPRoute b", "KongCredential c"]);
}

#[test]
fn folders_are_read_with_their_subfolders() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("apps")).unwrap();
    std::fs::write(folder.path().join("apps/shop.yml"), SHOP).unwrap();
    std::fs::write(folder.path().join("notes.txt"), "a: [").unwrap();

    let report = check(&options(&[folder.path().to_str().unwrap()]), schemas()).unwrap();
    assert_eq!(report.routes.len(), 1);
    assert!(!report.has_failed());

    let missing = folder.path().join("missing.yaml");
    let error = check(&options(&[missing.to_str().unwrap()]), schemas()).err();
    assert!(error.unwrap().to_string().contains("missing.yaml"));
}

#[test]
fn a_check_fails_while_another_path_or_protocol_is_not_followed() {
    for annotation in [
        "rewrite-target: /a",
        "backend-protocol: HTTPS",
        "force-ssl-redirect: 'true'",
    ] {
        let annotation = format!("nginx.ingress.kubernetes.io/{annotation}");
        let text = SHOP.replace("konghq.com/plugins: keys", &annotation);
        assert!(report(&text, &[]).has_failed(), "{annotation}");
        assert!(!report(&text, &["--nginx-annotations"]).has_failed());
    }
}

#[test]
fn a_check_mentions_the_missing_redirect_to_https() {
    let text = SHOP.replace("ClassName: kong", "ClassName: nginx");
    let findings = report(&text, &["--class", "nginx"]).findings;
    assert!(findings.iter().any(|finding| finding.field == "spec.tls"));
}

#[test]
fn a_check_names_the_hosts_that_need_a_default_certificate_and_the_lost_defaults() {
    let ingress = "{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: a}, \
        spec: {ingressClassName: kong, tls: [{hosts: [app.test]}]}}";
    let text_with = |arguments: &[&str]| report(ingress, arguments).lines().join("\n");

    let text = text_with(&["--nginx-annotations"]);
    assert!(text.contains("app.test has no Secret"), "{text}");
    assert!(text.contains("Strict-Transport-Security"), "{text}");

    let text = text_with(&["--nginx-annotations", "--default-certificate", "kong/all"]);
    assert!(text.ends_with("Errors: 0, warnings: 0."), "{text}");
}

#[test]
fn all_files_share_the_limit_for_aliases() {
    let text = format!(
        "a: &a {}\nb: [{}]\n",
        "x".repeat(10_000),
        "*a, ".repeat(1000)
    );
    let mut manifests = Manifests::new("shop");
    for number in 1..=200 {
        manifests.read_text(&format!("{number}.yaml"), &text);
    }

    let places = Vec::from_iter(manifests.findings.iter().map(|finding| &*finding.place));
    assert_eq!(places, ["4.yaml:1"]);
}

#[test]
fn a_huge_json_list_is_not_parsed() {
    let report = report(&format!("[{}1]\n---\n{SHOP}", "1,".repeat(2_000_000)), &[]);
    assert!(report.findings[0].message.contains("too many values"));
    assert!(report.routes.is_empty());
}
