//! Translates objects, and sends requests through the gateway's router and plugins.

mod backends;
mod consumers;
mod frozen;
mod gateway;
mod guarded_rules;
mod holders;
mod http_rules;
mod isolation;
mod nginx;
mod plugins;
mod properties;
mod refusals;
mod routes;
mod tenants;
mod undo;

use std::sync::Arc;

use schema::{Value, json};
use troop_catalog::{Catalog, Change, Schemas};
use troop_plugin::registry;
use troop_plugin::testing::exchange;
use troop_routing::router::RouterFlavor;
use troop_snapshot::offline;

use crate::{Kind, Object, ObjectRef, Objects, Options, Reason, Translation, Translator};

pub fn schemas() -> Schemas {
    Schemas {
        find_subschema: Arc::new(|_, name| Some(registry::plugin(name)?.subschema())),
        features: vec![troop_model::LISTENERS, troop_model::EXPRESSIONS],
        ..Schemas::bare()
    }
}

/// Objects, and the configuration that they have resulted in.
struct Cluster {
    objects: Objects,
    options: Options,
    translator: Translator,
    catalog: Catalog,
    translation: Translation,
    /// The number of objects that were applied. Each is a second newer than the one before.
    applied: i64,
}

impl Cluster {
    /// A cluster with the Services `a`, `b`, `c` and `d` in the namespace `shop`.
    fn new() -> Self {
        Self::trusting(&[])
    }

    fn trusting(namespaces: &[&str]) -> Self {
        let options = Options {
            controller: "troop.test/ingress".to_owned(),
            own_namespace: "gateway".to_owned(),
            trusted_namespaces: namespaces.iter().map(ToString::to_string).collect(),
            ..Options::default()
        };
        let mut cluster = Self {
            objects: Objects::default(),
            translator: Translator::new(options.clone(), schemas()),
            options,
            catalog: Catalog::default(),
            translation: Translation::default(),
            applied: 0,
        };
        cluster.apply(["a", "b", "c", "d"].map(service));
        cluster
    }

    /// Creates or replaces objects, and translates all.
    fn apply(&mut self, manifests: impl IntoIterator<Item = Manifest>) -> &mut Self {
        for Manifest(kind, manifest) in manifests {
            let mut object = Object::read(kind, &manifest);
            self.applied += 1;
            let before = self
                .objects
                .get(&object.id)
                .and_then(|before| before.created);
            object.created = before.or(Some(1_700_000_000 + self.applied));
            self.objects.insert(object);
        }
        self.translate()
    }

    fn delete(&mut self, kind: Kind, name: &str) -> &mut Self {
        assert!(self.objects.remove(&ObjectRef::new(kind, "shop", name)));
        self.translate()
    }

    /// Replaces the translator, as a new leader does.
    fn restart(&mut self) -> &mut Self {
        self.translator = self.new_translator();
        self
    }

    /// A translator that only knows what the API server would tell it.
    fn new_translator(&self) -> Translator {
        let mut translator = Translator::new(self.options.clone(), schemas());
        translator.service_ports = self.translator.service_ports.clone();
        translator.denied_namespaces = self.translator.denied_namespaces.clone();
        translator.hides_client_addresses = self.translator.hides_client_addresses;
        translator
    }

    /// Also checks that the rows are consistent, and that translating again changes nothing, with
    /// or without what the translator remembers.
    fn translate(&mut self) -> &mut Self {
        self.translation = self.translator.translate(&self.objects, &self.catalog);
        self.catalog = self.catalog.edited(&self.translation.edits(&self.catalog));

        for row in &self.translation.rows {
            assert!(row.is_valid(), "{}", row.text());
            assert_eq!(self.catalog.conflicting(row), None, "{}", row.text());
            for (entity, id) in row.parents() {
                assert!(self.catalog.get(entity, &id).is_some(), "{}", row.text());
            }
        }
        let mut fresh = self.new_translator().without_listing_routes();
        for translator in [&mut self.translator, &mut fresh] {
            let again = translator.translate(&self.objects, &self.catalog);
            let edits = again.edits(&self.catalog);
            assert!(edits.is_empty(), "{edits:?}");
            assert_eq!(again.statuses, self.translation.statuses);
            assert_eq!(again.secrets, self.translation.secrets);
        }
        self
    }

    /// Creates an entity as the Admin API does.
    fn create(&mut self, entity: &str, input: Value) {
        let change = Change::Create {
            entity: troop_plugin::entities::entity(entity).unwrap(),
            input: input.as_object().cloned().unwrap(),
        };
        self.catalog = schemas().plan(&self.catalog, change).unwrap().next;
    }

    /// The name of the Service that gets a request such as `shop.test/a`, or the response's status.
    fn get(&self, url: &str) -> String {
        self.send("GET", url, &[])
    }

    fn send(&self, method: &str, url: &str, headers: &[(&str, &str)]) -> String {
        self.send_to(None, method, url, headers)
    }

    /// Sends a request to the port of a listener, or else to that of the proxy.
    fn send_to(
        &self,
        port: Option<u16>,
        method: &str,
        url: &str,
        headers: &[(&str, &str)],
    ) -> String {
        let (host, target) = url.split_at(url.find('/').unwrap());
        let snapshot = Arc::new(offline::snapshot(
            self.catalog.clone(),
            RouterFlavor::default(),
        ));
        let mut x = exchange(method, target, &[&[("Host", host)], headers].concat());
        x.configuration = snapshot.clone();
        x.client.local_port = port.unwrap_or(x.client.local_port);

        let Some(found) = snapshot.find_route(&x) else {
            return "404".to_owned();
        };
        let trial = snapshot.try_plugins(&mut x, found.entry, &[], |_| true);
        match (trial.unauthorized.or(trial.reply), &found.entry.service) {
            (Some(rejection), _) => rejection.reply.status.to_string(),
            (None, Some(entry)) => entry.service.host.split('.').next().unwrap().to_owned(),
            (None, None) => "503".to_owned(),
        }
    }

    fn rows(&self, entity: &str) -> Vec<Value> {
        let rows = self.catalog.rows(entity);
        rows.map(|row| Value::Object(row.object())).collect()
    }

    /// The only row of an entity.
    fn row(&self, entity: &str) -> Value {
        let mut rows = self.rows(entity);
        assert_eq!(rows.len(), 1, "{rows:?}");
        rows.remove(0)
    }

    /// Returns the problem's message.
    #[track_caller]
    fn assert_problem(&self, object: &str, field: &str, reason: Reason) -> &str {
        let problems = &self.translation.problems;
        let found = problems.iter().find(|problem| {
            problem.object.to_string() == object
                && problem.field == field
                && problem.reason == reason
        });
        match found {
            Some(problem) => &problem.message,
            None => panic!("no {reason:?} in {field} of {object}: {problems:#?}"),
        }
    }

    #[track_caller]
    fn assert_no_problems(&self) {
        assert_eq!(self.translation.problems, []);
    }

    fn is_accepted(&self, object: &str) -> bool {
        let mut accepted = self.translation.accepted.iter();
        accepted.any(|id| id.to_string() == object)
    }
}

const PLUGINS_FIELD: &str = "metadata.annotations[konghq.com/plugins]";

#[derive(Clone)]
struct Manifest(Kind, Value);

impl Manifest {
    fn new(kind: Kind, name: &str, mut fields: Value) -> Self {
        fields["metadata"] = json!({"name": name, "namespace": "shop"});
        Self(kind, fields)
    }

    fn namespace(mut self, namespace: &str) -> Self {
        self.1["metadata"]["namespace"] = namespace.into();
        self
    }

    /// Adds an annotation. A name without a dot is one of Kong's.
    fn with(mut self, name: &str, value: &str) -> Self {
        let name = match name.contains('/') || name.ends_with(".com") {
            true => name.to_owned(),
            false => format!("konghq.com/{name}"),
        };
        self.1["metadata"]["annotations"][name] = value.into();
        self
    }

    fn label(mut self, name: &str, value: &str) -> Self {
        self.1["metadata"]["labels"][name] = value.into();
        self
    }

    fn of_our_class(self) -> Self {
        self.with("kubernetes.io/ingress.class", "kong")
    }

    /// Sets a field such as `spec.tls`.
    fn set(mut self, path: &str, value: Value) -> Self {
        *path.split('.').fold(&mut self.1, |at, name| &mut at[name]) = value;
        self
    }
}

fn service(name: &str) -> Manifest {
    let ports = json!([{"name": "http", "port": 80, "targetPort": 8080}]);
    Manifest::new(Kind::Service, name, json!({"spec": {"ports": ports}}))
}

fn backend(service: &str) -> Value {
    json!({"service": {"name": service, "port": {"number": 80}}})
}

/// An Ingress with rules such as `Prefix shop.test/a b`: path type, host and path, and Service.
fn ingress(name: &str, rules: &[&str]) -> Manifest {
    let rules = rules.iter().map(|rule| {
        let [path_type, url, service] = rule.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{rule}");
        };
        let (host, path) = url.split_at(url.find('/').unwrap());
        let path_type = path_type.replace("Specific", "ImplementationSpecific");
        let path = json!({"path": path, "pathType": path_type, "backend": backend(service)});
        json!({"host": host, "http": {"paths": [path]}})
    });
    let spec = json!({"ingressClassName": "kong", "rules": Value::from_iter(rules)});
    Manifest::new(Kind::Ingress, name, json!({"spec": spec}))
}

fn plugin(name: &str, plugin: &str, config: Value) -> Manifest {
    let fields = json!({"plugin": plugin, "config": config});
    Manifest::new(Kind::KongPlugin, name, fields)
}

fn cluster_plugin(name: &str, plugin: &str, config: Value) -> Manifest {
    let fields = json!({"plugin": plugin, "config": config});
    Manifest::new(Kind::KongClusterPlugin, name, fields).of_our_class()
}

fn secret(name: &str, data: Value) -> Manifest {
    Manifest::new(Kind::Secret, name, json!({"stringData": data}))
}

fn tls_secret(name: &str) -> Manifest {
    let pair = rcgen::generate_simple_self_signed(["shop.test".to_owned()]).unwrap();
    let key = pair.signing_key.serialize_pem();
    secret(name, json!({"tls.crt": pair.cert.pem(), "tls.key": key}))
}

fn api_key(name: &str, key: &str) -> Manifest {
    secret(name, json!({"key": key})).label("konghq.com/credential", "key-auth")
}

fn consumer(name: &str, credentials: &[&str]) -> Manifest {
    let fields = json!({"username": name, "credentials": credentials});
    Manifest::new(Kind::KongConsumer, name, fields).of_our_class()
}

/// An open Ingress for all paths, and one for `/admin` with these plugins.
fn guarded_by(plugins: &str) -> [Manifest; 2] {
    [
        ingress("site", &["Prefix shop.test/ a"]),
        ingress("admin", &["Prefix shop.test/admin b"]).with("plugins", plugins),
    ]
}
