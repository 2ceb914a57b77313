//! `troop kubernetes check`: says what manifests would serve and what would be refused, without a
//! cluster.

pub(crate) mod manifests;

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use serde::Serialize;
use serde_json::{Value, json};
use troop_catalog::{Catalog, Row, Schemas};
use troop_model::{EXPRESSIONS, LISTENERS, PluginRow, Route};

use crate::translate::nginx;
use crate::{Kind, Object, ObjectRef, Objects, Options, Reason, Translation, Translator, owner_of};
use manifests::Manifests;

/// The options of the command.
#[derive(Clone, Debug, clap::Args)]
pub struct CheckOptions {
    /// Files or folders with manifests, or `-` for standard input.
    #[arg(required = true)]
    pub files: Vec<PathBuf>,
    /// The namespace of objects that have none.
    #[arg(short, long, default_value = "default")]
    pub namespace: String,
    /// The class to serve. Use `nginx` to see what would become of the Ingresses of ingress-nginx.
    #[arg(long, default_value = "kong")]
    pub class: String,
    /// Also serve objects without a class, as the cluster's default class does.
    #[arg(long)]
    pub default_class: bool,
    /// As the setting `ingress_trusted_namespaces`: names, or `*` for all.
    #[arg(long, value_delimiter = ',', value_name = "NAMESPACES")]
    pub trusted_namespaces: Vec<String>,
    /// As the setting `ingress_nginx_annotations`: follow the annotations of ingress-nginx.
    #[arg(long)]
    pub nginx_annotations: bool,
    /// As the setting `ingress_default_certificate`: the Secret for hosts without a certificate.
    #[arg(long, value_name = "NAMESPACE/NAME", value_parser = parse_secret)]
    pub default_certificate: Option<ObjectRef>,
    /// Refuse what needs a Secret that isn't among the manifests, instead of assuming it exists.
    #[arg(long)]
    pub require_secrets: bool,
    /// Also fail for warnings.
    #[arg(long)]
    pub strict: bool,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

fn parse_secret(text: &str) -> Result<ObjectRef, &'static str> {
    ObjectRef::of_secret(text).ok_or("expected a Secret as NAMESPACE/NAME")
}

/// What manifests would do.
pub struct CheckReport {
    routes: Vec<RouteSummary>,
    /// The objects that have no effect, because they are of another class or nothing names them.
    unused: Vec<String>,
    findings: Vec<Finding>,
    /// What ingress-nginx does for all Ingresses, and Troop doesn't. No manifest is at fault.
    lost_defaults: &'static [&'static str],
    is_strict: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct RouteSummary {
    object: String,
    hosts: Vec<String>,
    paths: Vec<String>,
    methods: Vec<String>,
    /// For the route of a Gateway, the names of its listeners, and its conditions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    listeners: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expression: Option<String>,
    refused: bool,
    /// The name of the service. `None` if the route is refused, or if a plugin responds for it.
    service: Option<String>,
    /// The plugins of the route, of its service and of all routes, that run for every client.
    plugins: BTreeSet<String>,
}

/// A problem, with its place in the files.
pub(crate) struct Finding {
    place: String,
    object: String,
    field: String,
    reason: Reason,
    message: String,
}

/// Reads and translates manifests. Only fails if a file can't be read.
pub fn check(options: &CheckOptions, schemas: Schemas) -> io::Result<CheckReport> {
    let mut manifests = Manifests::new(&options.namespace);
    for path in &options.files {
        manifests.read_path(path)?;
    }
    Ok(CheckReport::of(manifests, options, schemas))
}

/// Like [`check`], for the manifests in a text instead of those in the options' files.
pub fn check_text(text: &str, options: &CheckOptions, schemas: Schemas) -> CheckReport {
    let mut manifests = Manifests::new(&options.namespace);
    manifests.read_text("text", text);
    CheckReport::of(manifests, options, schemas)
}

impl CheckReport {
    fn of(mut manifests: Manifests, options: &CheckOptions, mut schemas: Schemas) -> Self {
        // A node that serves Gateways has these, whatever the settings of this command are.
        schemas.features.extend([LISTENERS, EXPRESSIONS]);
        if options.default_class {
            let annotations = json!({"ingressclass.kubernetes.io/is-default-class": "true"});
            let class = json!({"metadata": {"name": options.class, "annotations": annotations}});
            let class = Object::read(Kind::IngressClass, &class);
            manifests.objects.insert(class);
        }
        let allowed = Options {
            class: options.class.clone(),
            trusted_namespaces: options.trusted_namespaces.clone(),
            nginx_annotations: options.nginx_annotations,
            default_certificate: options.default_certificate.clone(),
            ..Options::default()
        };
        let mut translator = Translator::new(allowed, schemas).assuming_gateways();
        if !options.require_secrets {
            translator = translator.assuming_secrets();
        }
        let mut translation = translator.translate(&manifests.objects, &Catalog::default());
        if !options.nginx_annotations {
            add_nginx_losses(&mut translation, &manifests.objects, &options.class);
        }

        let catalog = Catalog::of(translation.rows);
        let mut routes = route_summaries(&catalog);
        routes.sort();

        let unused = manifests.places.keys().filter(|id| {
            let is_passive = id.kind.is_read_by_name()
                || matches!(
                    id.kind,
                    Kind::IngressClass | Kind::Service | Kind::Namespace | Kind::ReferenceGrant
                );
            !is_passive && !translation.ours.contains(id)
        });
        let unused = unused.map(ToString::to_string).collect();

        let mut findings = manifests.findings;
        for problem in translation.problems {
            let place = manifests.places.get(&problem.object);
            findings.push(Finding {
                place: place.cloned().unwrap_or_default(),
                object: problem.object.to_string(),
                field: problem.field,
                reason: problem.reason,
                message: problem.message,
            });
        }
        // A wrong folder or class must not pass for a correct configuration.
        if translation.ours.is_empty() && findings.is_empty() {
            findings.push(Finding {
                place: String::new(),
                object: String::new(),
                field: String::new(),
                reason: Reason::NotFound,
                message: format!("no object has the class '{}'", options.class),
            });
        }

        Self {
            routes,
            unused,
            findings,
            lost_defaults: if options.nginx_annotations {
                &nginx::LOST_DEFAULTS
            } else {
                &[]
            },
            is_strict: options.strict,
        }
    }

    /// Whether the command should fail.
    pub fn has_failed(&self) -> bool {
        let mut findings = self.findings.iter();
        findings.any(|finding| self.is_strict || finding.reason.is_error())
    }

    /// The report for people. Lines contain text from the manifests, which isn't escaped.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let mut section = |title: &str, entries: Vec<String>| {
            if !entries.is_empty() {
                lines.push(title.to_owned());
                lines.extend(entries.iter().map(|entry| format!("  {entry}")));
                lines.push(String::new());
            }
        };

        let routes = self.routes.iter();
        let (served, refused): (Vec<_>, Vec<_>) = routes.partition(|route| !route.refused);
        let findings = self.findings.iter();
        let (errors, warnings): (Vec<_>, Vec<_>) =
            findings.partition(|finding| finding.reason.is_error());

        section("Served:", served.iter().map(|route| route.line()).collect());
        section(
            "Refused:",
            refused.iter().map(|route| route.line()).collect(),
        );
        section("Of another class, or not used:", self.unused.clone());
        section(
            "Unlike ingress-nginx:",
            self.lost_defaults.iter().map(ToString::to_string).collect(),
        );
        section(
            "Warnings:",
            warnings.iter().map(|finding| finding.line()).collect(),
        );
        section(
            "Errors:",
            errors.iter().map(|finding| finding.line()).collect(),
        );

        lines.push(format!(
            "Routes served: {}, refused: {}. Errors: {}, warnings: {}.",
            served.len(),
            refused.len(),
            errors.len(),
            warnings.len()
        ));
        lines
    }

    /// The report for programs.
    pub fn json(&self) -> Value {
        let problems = self.findings.iter().map(|finding| {
            json!({
                "level": if finding.reason.is_error() { "error" } else { "warning" },
                "reason": finding.reason.name(),
                "place": finding.place,
                "object": finding.object,
                "field": finding.field,
                "message": finding.message,
            })
        });
        let problems = Value::from_iter(problems);
        json!({"routes": self.routes, "unused": self.unused, "problems": problems})
    }
}

impl RouteSummary {
    fn line(&self) -> String {
        let hosts = match &self.expression {
            Some(expression) => format!("on {} if {expression}", self.listeners.join(",")),
            None if self.hosts.is_empty() => "*".to_owned(),
            None => self.hosts.join(","),
        };
        let mut parts = vec![format!("{}:", self.object), self.methods.join(","), hosts];
        parts.extend(self.paths.iter().cloned());

        if !self.refused {
            parts.extend(self.service.as_ref().map(|service| format!("-> {service}")));
            if !self.plugins.is_empty() {
                let plugins = Vec::from_iter(self.plugins.iter().map(String::as_str));
                parts.push(format!("with {}", plugins.join(", ")));
            }
        }
        parts.retain(|part| !part.is_empty());
        parts.join(" ")
    }
}

impl Finding {
    fn line(&self) -> String {
        let parts = [&self.place, &self.object, &self.field, &self.message];
        let parts = parts.into_iter().filter(|part| !part.is_empty());
        Vec::from_iter(parts.map(String::as_str)).join(": ")
    }
}

/// Reports what would no longer work as it did with ingress-nginx, in place of the controller's
/// warnings about the same annotations.
fn add_nginx_losses(translation: &mut Translation, objects: &Objects, class: &str) {
    let mut losses = Vec::new();
    for object in translation.ours.iter().filter_map(|id| objects.get(id)) {
        let faults = nginx::losses_without_setting(object, class).into_iter();
        losses.extend(faults.map(|fault| fault.of(&object.id)));
    }

    let replaced = BTreeSet::from_iter(losses.iter().map(|loss| (&loss.object, &loss.field)));
    let problems = &mut translation.problems;
    problems.retain(|problem| {
        problem.reason.is_error() || !replaced.contains(&(&problem.object, &problem.field))
    });
    problems.extend(losses);
    problems.sort();
}

fn route_summaries(catalog: &Catalog) -> Vec<RouteSummary> {
    let for_every_client = |row: &Row| {
        let plugin = row.typed::<PluginRow>()?;
        let is_for_all = plugin.consumer.is_none() && plugin.consumer_group.is_none();
        (plugin.enabled && is_for_all).then_some(plugin)
    };
    let plugins = catalog
        .rows("plugins")
        .filter_map(|row| for_every_client(row));
    let global = plugins.filter(|plugin| plugin.route.is_none() && plugin.service.is_none());
    let global = BTreeSet::from_iter(global.map(|plugin| plugin.name.clone()));

    let summaries = catalog.rows("routes").filter_map(|row| {
        let route = row.typed::<Route>()?;
        let service = route
            .service
            .and_then(|key| catalog.get("services", &key.id));

        let of_route = catalog.children("plugins", "route", route.id);
        let of_service = service.map(|service| catalog.children("plugins", "service", service.id));
        let own = of_route.chain(of_service.into_iter().flatten());
        let own = own.filter_map(|row| Some(for_every_client(row)?.name.clone()));

        // A route without a service may be a redirect. If not, its own object has it terminated.
        let owner = owner_of(row)?;
        let is_terminated = catalog
            .children("plugins", "route", route.id)
            .any(|plugin| {
                plugin.name().as_deref() == Some("request-termination")
                    && owner_of(plugin).as_ref() == Some(&owner)
            });

        let methods = route.methods.iter().flat_map(|methods| methods.iter());
        let listeners = route.listeners.iter().flat_map(|names| names.iter());
        Some(RouteSummary {
            object: owner.to_string(),
            hosts: route.hosts.clone().unwrap_or_default(),
            paths: route.paths.clone().unwrap_or_default(),
            methods: methods.cloned().collect(),
            listeners: listeners.cloned().collect(),
            expression: route.expression.clone(),
            refused: service.is_none() && (is_terminated || !route.is_http()),
            service: service.and_then(|service| service.name()),
            plugins: own.chain(global.iter().cloned()).collect(),
        })
    });
    summaries.collect()
}

#[cfg(test)]
mod tests;
