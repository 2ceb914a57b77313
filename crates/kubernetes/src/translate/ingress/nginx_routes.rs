//! Applies the annotations of ingress-nginx to the routes of an Ingress.

use schema::{Value, json};
use troop_plugin::{Purpose, registry};
use uuid::Uuid;

use super::{Draft, Source};
use crate::objects::Body;
use crate::problem::{Checked, Fault, require_none};
use crate::translate::backends::BackendVariant;
use crate::translate::nginx::effects::{
    AnnotatedPlugin, FILTERS, HttpsRedirect, NginxEffects, retries_of,
};
use crate::translate::nginx::hosts::NginxHost;
use crate::translate::nginx::{NginxAnnotations, field};
use crate::translate::rows::row_id;
use crate::translate::{Pass, annotations, isolation};
use crate::{Kind, Object, ObjectRef, Reason};

/// The options of plugins that don't come from the first annotation of their group.
const ANNOTATIONS_OF_OPTIONS: [(&str, &str); 5] = [
    ("config.deny", "denylist-source-range"),
    ("config.htpasswd", "auth-secret"),
    ("config.methods", "cors-allow-methods"),
    ("config.signin_redirect", "auth-signin"),
    ("config.upstream_headers", "auth-response-headers"),
];

impl<'a> Pass<'a> {
    /// Reads the annotations, reports their warnings, and adds their errors to `errors`.
    pub(super) fn read_nginx_effects(
        &mut self,
        ingress: &Object,
        errors: &mut Vec<Fault>,
    ) -> NginxEffects {
        let mut effects = NginxEffects::of(ingress);
        for fault in std::mem::take(&mut effects.faults) {
            match fault.reason.is_error() {
                true => errors.push(fault),
                false => self.report(ingress, [fault]),
            }
        }

        let mut plugins = effects.plugins.iter_mut();
        if let Some(users) = plugins.find_map(|plugin| plugin.config.get_mut("htpasswd")) {
            match self.password_file(ingress) {
                Ok(Some(text)) => *users = text.into(),
                Ok(None) => {}
                Err(fault) => errors.push(fault),
            }
        }
        effects
    }

    /// The text of `auth-secret`. `None` if the Secret is only assumed to exist.
    fn password_file(&mut self, ingress: &Object) -> Result<Option<&'a str>, Fault> {
        let (own, field) = (ingress.id.namespace.as_str(), field("auth-secret"));
        let written = NginxAnnotations(ingress)
            .text("auth-secret")
            .unwrap_or_default();
        let (namespace, name) = written.split_once('/').unwrap_or((own, written));
        if namespace != own {
            let message = "an Ingress can only use the Secrets of its own namespace";
            return Err(Fault::new(field, Reason::NotAllowed, message));
        }

        let secret = self.secret(ingress, &field, own, name)?;
        secret.map(|secret| secret.text("auth", &field)).transpose()
    }

    /// Whether one Ingress may decide how another one's paths on the same host are served.
    fn may_decide_for(&self, deciding: &ObjectRef, other: &Object) -> bool {
        deciding.namespace == other.id.namespace || self.options.trusts(&deciding.namespace)
    }

    /// The Ingresses of a Service share its retries. A service of its own would take an Ingress
    /// away from the plugins that the operator has added to the shared one.
    pub(super) fn survey_retries(&mut self, ingresses: &[&Object]) {
        for ingress in ingresses {
            let Body::Ingress(spec) = &ingress.body else {
                continue;
            };
            let paths = spec.rules.iter().flat_map(|rule| &rule.http.paths);
            let backends = paths.map(|path| &path.backend).chain(&spec.default_backend);

            let retries = retries_of(ingress);
            for backend in backends.filter_map(|backend| backend.service.as_ref()) {
                let id = ObjectRef::new(Kind::Service, &ingress.id.namespace, &backend.name);
                let lowest = self.routes.nginx_retries.entry(id).or_insert(retries);
                *lowest = retries.min(*lowest);
            }
        }
    }

    /// The retries for a Service that Ingresses name, if their annotations are followed.
    pub(in crate::translate) fn nginx_retries(&self, service: &ObjectRef) -> Option<u32> {
        if self.options.nginx_annotations {
            // The routes of Gateways can use the same service.
            self.objects
                .note_namespace(Kind::Ingress, &service.namespace);
            self.objects.note_namespace(Kind::IngressClass, "");
        }
        self.routes.nginx_retries.get(service).copied()
    }

    pub(super) fn backend_variant(&self, source: &Source, draft: &Draft) -> BackendVariant {
        let Some(effects) = source.nginx_for(draft) else {
            return BackendVariant::default();
        };

        let mut variant = effects.backend.clone();
        let host = self.routes.nginx_hosts.get(draft.host);
        if let (Some(cookie), Some(backend)) = (&mut variant.cookie, &draft.backend.service)
            && host.is_some_and(NginxHost::has_several_sticky_backends)
        {
            let service = ObjectRef::new(Kind::Service, &source.object.id.namespace, &backend.name);
            let port = format!("{}{}", backend.port.name, backend.port.number);
            cookie.name += &format!("_{:08x}", row_id(&service, &port).as_fields().0);
        }
        variant
    }

    /// Makes a route redirect plain HTTP if ingress-nginx would.
    pub(super) fn apply_https_redirect(
        &mut self,
        source: &Source,
        draft: &Draft,
        route: &mut Value,
    ) {
        let ingress = source.object;
        let Some(effects) = source.nginx_for(draft) else {
            return;
        };

        match effects.https_redirect {
            HttpsRedirect::Never => return,
            HttpsRedirect::Always => {}
            HttpsRedirect::ForHostsWithTls => {
                // A rule without a host has no certificate of its own.
                let host = self
                    .routes
                    .nginx_hosts
                    .get(draft.host)
                    .filter(|_| !draft.host.is_empty());
                let with_tls = host.map_or(&[][..], |host| &host.with_tls);
                let Some(&first) = with_tls.first() else {
                    return;
                };
                if !with_tls
                    .iter()
                    .any(|other| self.may_decide_for(other, ingress))
                {
                    let message = format!(
                        "plain HTTP isn't redirected, as only {first} in another namespace has \
                         spec.tls; set force-ssl-redirect to true, or ssl-redirect to false"
                    );
                    return self.warn(ingress, &draft.paths[0].field("host"), message);
                }
            }
        }

        match route["protocols"].as_array() {
            None => route["protocols"] = json!(["https"]),
            Some(protocols) if protocols.iter().any(|name| name == "http") => {
                let message = "allows plain HTTP, so there is no redirect to HTTPS";
                return self.warn(ingress, &annotations::field_for("protocols"), message);
            }
            Some(_) => {}
        }
        if route["https_redirect_status_code"].is_null() {
            route["https_redirect_status_code"] = 308.into();
        }
    }

    pub(super) fn add_nginx_plugins(
        &mut self,
        source: &Source,
        draft: &Draft,
        route: Uuid,
    ) -> Checked<()> {
        let ingress = source.object;
        let Some(effects) = source.nginx_for(draft) else {
            return Ok(());
        };

        let mut faults = self.faults_of_host(ingress, draft);
        for plugin in &effects.plugins {
            let added = self.add_nginx_plugin(ingress, draft, route, plugin);
            faults.extend(added.err().unwrap_or_default());
        }

        let added = self.add_nginx_filters(ingress, draft, route, effects.filters.clone());
        faults.extend(added.err().unwrap_or_default());
        require_none(faults)
    }

    /// Finds the refused guards of other Ingresses that would have covered this route too.
    fn faults_of_host(&mut self, ingress: &Object, draft: &Draft) -> Vec<Fault> {
        let host = self.routes.nginx_hosts.get(draft.host);
        let mut guards = host.map(|host| host.guards.clone()).unwrap_or_default();
        guards.retain(|(other, _)| **other != ingress.id);

        let mut faults = Vec::new();
        for (other, name) in guards {
            let field = draft.paths[0].field("host");
            let message = format!("{other} has {name} for the whole host, which is not supported");
            match self.may_decide_for(other, ingress) {
                true => faults.push(Fault::new(field, Reason::Unsupported, message)),
                false => self.warn(ingress, &field, message),
            }
        }
        faults
    }

    fn add_nginx_plugin(
        &mut self,
        ingress: &Object,
        draft: &Draft,
        route: Uuid,
        plugin: &AnnotatedPlugin,
    ) -> Checked<()> {
        let (name, namespace) = (plugin.name, &ingress.id.namespace);
        let locate = |option: &str| {
            let mut others = ANNOTATIONS_OF_OPTIONS.iter();
            let other = others.find(|(start, _)| option.starts_with(start));
            field(other.map_or(plugin.annotation, |(_, annotation)| annotation))
        };

        // An Ingress may have its own limits and timeouts, but it must not lift another's guard.
        let backend = draft.backend.service.as_ref();
        let service =
            backend.map(|backend| ObjectRef::new(Kind::Service, namespace, &backend.name));
        if plugin.concern.is_guard()
            && self.is_inherited(name, service.and_then(|id| self.objects.get(&id)))
        {
            let message = format!("replaces the {name} of the Service or of all requests");
            let purpose = registry::plugin(name).map(|plugin| plugin.purpose);
            if matches!(
                purpose,
                Some(Purpose::Authentication(_) | Purpose::Restriction)
            ) {
                let message = format!("{message}; if that is intended, use a KongPlugin");
                return Err(Fault::new(locate(""), Reason::Conflict, message).into());
            }
            self.warn(ingress, &locate(""), message);
        }

        if self.hides_client_addresses && plugin.config.get("deny").is_some() {
            let message = "would admit the denied clients, as Troop only sees the addresses of \
                Kubernetes nodes; set externalTrafficPolicy to Local on the proxy's Service";
            return Err(Fault::new(locate("config.deny"), Reason::Unsupported, message).into());
        }

        let mut config = plugin.config.clone();
        if let Some(Value::String(url)) = config.get_mut("url") {
            *url = with_rule_host(url, draft.host);
            let mut addresses = Vec::new();
            isolation::find_addresses("config", &config, &mut addresses);
            for mut address in addresses {
                address.field = locate(&address.field);
                self.check_auth_server(namespace, &address)?;
            }
        }
        self.add_annotated_plugin(ingress, route, (name, config), &locate)
    }

    fn add_nginx_filters(
        &mut self,
        ingress: &Object,
        draft: &Draft,
        route: Uuid,
        mut filters: Vec<(&str, Value)>,
    ) -> Checked<()> {
        // The default backend of a host counts as its path `/`. That of all hosts has no rewrite.
        let path = match draft.paths[0].origin {
            Some((.., written)) => Some(written.path.as_str()),
            None => Some("/").filter(|_| !draft.host.is_empty()),
        };
        if let Some(target) = path.and_then(|path| NginxAnnotations(ingress).rewrite_of(path)) {
            filters.push((
                "rewrite-target",
                json!({"rewrite": {"path_template": target}}),
            ));
        }
        if filters.is_empty() {
            return Ok(());
        }

        let (names, filters): (Vec<_>, Vec<_>) = filters.into_iter().unzip();
        let locate = |option: &str| {
            let index = option
                .split('.')
                .find_map(|part| part.parse::<usize>().ok());
            field(names.get(index.unwrap_or(0)).unwrap_or(&names[0]))
        };
        self.add_annotated_plugin(
            ingress,
            route,
            (FILTERS, json!({"filters": filters})),
            &locate,
        )
    }
}

/// Puts a rule's host into a URL such as `https://$host/oauth2/auth`. For a wildcard or no host,
/// the variable stays and is refused, as clients could then choose the server that admits them.
fn with_rule_host(url: &str, host: &str) -> String {
    if host.is_empty() || host.contains('*') {
        return url.to_owned();
    }

    let variables = ["$host", "${host}", "$http_host", "$best_http_host"].into_iter();
    let mut splits = variables.filter_map(|variable| url.split_once(&format!("://{variable}")));
    match splits.find(|(_, rest)| rest.is_empty() || rest.starts_with(['/', ':'])) {
        Some((scheme, rest)) => format!("{scheme}://{host}{rest}"),
        None => url.to_owned(),
    }
}
