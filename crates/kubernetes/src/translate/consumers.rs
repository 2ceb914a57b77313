//! Consumers, their credentials and their groups.
//!
//! A consumer whose plugin or group is refused keeps its name, but loses its credentials and gets
//! 503. Plugins such as `openid-connect` can identify it without a credential of its own.

use std::collections::hash_map::Entry;

use ahash::{AHashMap, AHashSet};
use schema::{EntitySchema, Value, json};
use troop_plugin::registry;
use uuid::Uuid;

use super::isolation::not_trusted;
use super::rows::row_id;
use super::{Pass, Secret, annotations, redact};
use crate::objects::Body;
use crate::objects::spec::ConsumerSpec;
use crate::problem::{Checked, Fault, require_none};
use crate::{Kind, OWNER_TAG, Object, ObjectRef, Reason, owner_of};

const TYPE_LABEL: &str = "konghq.com/credential";

/// The ID of each group of our class, or why it is refused.
type Groups<'a> = AHashMap<&'a ObjectRef, Checked<Uuid>>;

impl<'a> Pass<'a> {
    /// Notes what the plugins of routes have to know about consumers and groups.
    pub(super) fn survey_consumers(&mut self) {
        for group in self.of_our_class(Kind::KongConsumerGroup) {
            self.survey_plugins_of(group);
        }
        for consumer in self.consumers_by_precedence() {
            self.survey_plugins_of(consumer);
            let Body::Consumer(spec) = &consumer.body else {
                continue;
            };

            match self.consumer_namespaces.entry(&spec.username) {
                Entry::Vacant(home) => {
                    home.insert(&consumer.id.namespace);
                }
                Entry::Occupied(mut home) => {
                    let holder = self
                        .rows
                        .present
                        .find("consumers", "username", &spec.username);
                    if holder.is_some_and(|row| row.id == row_id(&consumer.id, "consumer")) {
                        home.insert(&consumer.id.namespace);
                    }
                }
            }
        }
    }

    /// Our consumers, in the order in which they get the keys that no row has. Those that are
    /// refused at present come first, as their keys have no rows although they are still theirs.
    fn consumers_by_precedence(&self) -> Vec<&'a Object> {
        let mut consumers = self.of_our_class(Kind::KongConsumer);
        if consumers.len() < 2 {
            return consumers;
        }

        // The only plugin that a consumer owns is the one that rejects its requests.
        let tag = format!("{OWNER_TAG}{}:", Kind::KongConsumer.name());
        let plugins = self.rows.present.rows("plugins");
        let rejections = plugins.filter(|row| row.text().contains(&tag));
        let refused = AHashSet::from_iter(rejections.filter_map(|row| owner_of(row)));

        consumers.sort_by_key(|consumer| !refused.contains(&consumer.id));
        consumers
    }

    pub(super) fn add_consumers(&mut self) {
        let mut groups = Groups::new();
        for group in self.of_our_class(Kind::KongConsumerGroup) {
            let added = self.add_group(group);
            self.report(group, added.clone().err().unwrap_or_default());
            groups.insert(&group.id, added);
        }

        let has_deny_lists = self.has_deny_lists();
        for consumer in self.consumers_by_precedence() {
            let added = self.add_consumer(consumer, &groups, has_deny_lists);
            self.report(consumer, added.err().unwrap_or_default());
        }
    }

    fn add_group(&mut self, group: &'a Object) -> Checked<Uuid> {
        let mut faults = self.begin(group);
        let plugins = self.plugins_of(group, &mut faults);

        let id = row_id(&group.id, "group");
        let fields = json!({"name": group.id.name, "tags": annotations::tags(group)});
        let added = self.rows.add(&group.id, "consumer_groups", id, fields);
        added.map_err(|rejection| rejection.faults(|_| "metadata.name".to_owned()))?;

        let checkpoint = self.rows.checkpoint();
        let scope = ("consumer_group", id);
        let attached = self.attach_to_client(group, &plugins, scope);
        faults.extend(attached.err().unwrap_or_default());
        if !faults.is_empty() {
            self.rows.roll_back(checkpoint);
            self.reject_requests(&group.id, Some(scope));
        }
        require_none(faults).map(|()| id)
    }

    fn add_consumer(
        &mut self,
        consumer: &'a Object,
        groups: &Groups,
        has_deny_lists: bool,
    ) -> Checked<()> {
        let mut faults = self.begin(consumer);
        let Body::Consumer(spec) = &consumer.body else {
            return Err(faults);
        };

        let id = row_id(&consumer.id, "consumer");
        let names = [("username", &spec.username), ("custom_id", &spec.custom_id)];
        let names = Vec::from_iter(names.into_iter().filter(|(_, name)| !name.is_empty()));
        let mut fields = json!({"tags": annotations::tags(consumer)});
        for &(field, name) in &names {
            fields[field] = name.as_str().into();
        }
        if let Err(rejection) = self.rows.add(&consumer.id, "consumers", id, fields) {
            faults.extend(rejection.faults(str::to_owned));
            if !self.keep_consumer(&consumer.id, id, &names) {
                return Err(faults);
            }
        }

        let checkpoint = self.rows.checkpoint();
        let plugins = self.plugins_of(consumer, &mut faults);
        let attached = self.attach_to_client(consumer, &plugins, ("consumer", id));
        faults.extend(attached.err().unwrap_or_default());
        faults.extend(self.add_memberships(consumer, spec, id, groups));

        for (index, name) in spec.credentials.iter().enumerate() {
            if spec.credentials[..index].contains(name) {
                continue;
            }
            let field = format!("credentials[{index}]");
            let secret = self.secret(consumer, &field, &consumer.id.namespace, name);
            let (kind, added) = match secret {
                Ok(None) => continue,
                Ok(Some(secret)) => (
                    secret.object.label(TYPE_LABEL),
                    self.add_credential(consumer, id, secret, &field),
                ),
                Err(fault) => (None, Err(fault.into())),
            };

            // A credential fails alone, unless it may be what puts the consumer on a deny list.
            let may_be_acl = kind.and_then(registry::plugin).is_none_or(|plugin| {
                plugin.group_rules.is_some() || plugin.properties.credential().is_none()
            });
            match added {
                Ok(()) => {}
                Err(causes) if may_be_acl && has_deny_lists => faults.extend(causes),
                Err(causes) => self.report(consumer, causes),
            }
        }

        if !faults.is_empty() {
            self.rows.roll_back(checkpoint);
            self.reject_requests(&consumer.id, Some(("consumer", id)));
        }
        require_none(faults)
    }

    /// Keeps an existing consumer whose new row is rejected, under a name that it can have, or else
    /// under its ID. Deleting it would free its keys, and delete what the Admin API has added to
    /// it. Returns whether it has a row.
    fn keep_consumer(&mut self, owner: &ObjectRef, id: Uuid, names: &[(&str, &String)]) -> bool {
        if self.rows.present.get("consumers", &id).is_none() {
            return false;
        }

        let single_names = names.iter().map(|&(field, name)| json!({field: name}));
        let mut candidates = single_names.chain([json!({"custom_id": id})]);
        candidates.any(|fields| self.rows.add(owner, "consumers", id, fields).is_ok())
    }

    fn add_memberships(
        &mut self,
        consumer: &Object,
        spec: &ConsumerSpec,
        consumer_id: Uuid,
        groups: &Groups,
    ) -> Vec<Fault> {
        let mut faults = Vec::new();
        for (index, name) in spec.consumer_groups.iter().enumerate() {
            let field = format!("consumerGroups[{index}]");
            let group = ObjectRef::new(Kind::KongConsumerGroup, &consumer.id.namespace, name);
            let id = row_id(&consumer.id, &format!("group/{name}"));

            match groups.get(&group) {
                None => {
                    let message = format!("{group} doesn't exist, or has another class");
                    faults.push(Fault::new(field, Reason::NotFound, message));
                }
                Some(Err(causes)) => faults.push(Fault::depends_on(field, &group, causes)),
                Some(Ok(_)) if self.rows.get("consumer_group_consumers", id).is_some() => {}
                Some(Ok(group_id)) => {
                    let member = json!({
                        "consumer": {"id": consumer_id},
                        "consumer_group": {"id": group_id},
                    });
                    let added = self
                        .rows
                        .add(&consumer.id, "consumer_group_consumers", id, member);
                    if let Err(rejection) = added {
                        faults.extend(rejection.faults(|_| field.clone()));
                    }
                }
            }
        }
        faults
    }

    fn add_credential(
        &mut self,
        consumer: &Object,
        consumer_id: Uuid,
        secret: Secret,
        field: &str,
    ) -> Checked<()> {
        let secret_id = &secret.object.id;
        let kind = secret.object.label(TYPE_LABEL).unwrap_or_default();
        let Some(declared) = registry::properties(kind).credential() else {
            let plugins = registry::PLUGINS.iter();
            let plugins = plugins.filter(|plugin| plugin.properties.credential().is_some());
            let kinds = Vec::from_iter(plugins.map(|plugin| plugin.name)).join(", ");
            let message = format!("{secret_id} needs the label {TYPE_LABEL}, with one of: {kinds}");
            return Err(Fault::invalid(field, message).into());
        };
        for key in declared.required_fields {
            if secret.text(key, field)?.ends_with('\n') {
                let message = format!("the key '{key}' of {secret_id} ends with a line break");
                self.warn(consumer, field, message);
            }
        }

        let entity = (declared.entity)();
        let mut credential = self.credential_fields(entity, secret, field)?;
        credential["consumer"] = json!({"id": consumer_id});
        credential["tags"] = annotations::tags(secret.object).into();

        let id = row_id(&consumer.id, &format!("credential/{}", secret_id.name));
        let added = self.rows.add(&consumer.id, entity.name, id, credential);
        added.map(drop).map_err(|rejection| {
            let mut causes = rejection.faults(str::to_owned);
            let texts = secret
                .data
                .values()
                .filter_map(|value| str::from_utf8(value).ok());
            // A conflict only names the other object.
            if causes.iter().any(|cause| cause.reason != Reason::Conflict) {
                redact(&mut causes, texts);
            }
            Fault::depends_on(field, secret_id, &causes).into()
        })
    }

    /// The keys of a Secret that are fields of a credential. As in Kong, others are left alone.
    fn credential_fields(
        &self,
        entity: &EntitySchema,
        secret: Secret,
        field: &str,
    ) -> Result<Value, Fault> {
        let secret_id = &secret.object.id;
        let is_field = |key: &str| entity.record.get(key).is_some();

        let mut credential = json!({});
        for (key, _) in secret.data.iter().filter(|(_, value)| !value.is_empty()) {
            if key == "ttl" {
                let message = format!("the key 'ttl' of {secret_id} is not supported");
                return Err(Fault::new(field, Reason::Unsupported, message));
            }
            if !is_field(key) || matches!(key.as_str(), "id" | "created_at" | "updated_at") {
                continue;
            }

            let text = secret.text(key, field)?;
            credential[key] = match key.as_str() {
                "redirect_uris" => text.split(',').map(str::trim).collect(),
                "hash_secret" => text.parse().map_or_else(|_| text.into(), Value::Bool),
                "ca_certificate" => {
                    let id = Uuid::try_parse(text.trim()).unwrap_or_default();
                    if self.rows.get("ca_certificates", id).is_none() {
                        let message = format!("the ca_certificate of {secret_id} doesn't exist");
                        return Err(Fault::new(field, Reason::NotFound, message));
                    }
                    let namespace = &secret_id.namespace;
                    if !self.options.trusts(namespace)
                        && !self.may_name(namespace, "ca_certificates", text.trim())
                    {
                        let objection = format!("{secret_id} names a CA of another namespace");
                        return Err(not_trusted(field, &objection, namespace));
                    }
                    json!({"id": id})
                }
                _ => text.into(),
            };
        }
        Ok(credential)
    }

    /// Whether any plugin rejects the members of some groups.
    fn has_deny_lists(&self) -> bool {
        let unowned = self.rows.present.rows("plugins");
        let unowned = unowned.filter(|row| has_deny_list(row) && owner_of(row).is_none());
        let owned = self
            .rows
            .of_entity("plugins")
            .filter(|row| has_deny_list(row));
        let mut names = owned.chain(unowned).filter_map(|row| row.name());
        names.any(|name| registry::properties(&name).may_deny_groups())
    }
}

/// Whether a plugin has an option `deny` that lists something, at any depth.
fn has_deny_list(plugin: &troop_catalog::Row) -> bool {
    plugin.text().contains(r#""deny":[""#)
}
