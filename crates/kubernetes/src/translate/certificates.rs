//! Certificates, SNIs and CA certificates, all from Secrets.

use std::collections::{BTreeMap, BTreeSet};

use schema::references::contains_reference;
use schema::{Value, json};
use troop_model::pem;
use uuid::{Builder, Uuid, Version};

use super::annotations::{self, CA_CERTIFICATES, CLIENT_CERTIFICATE};
use super::nginx;
use super::rows::{Rejection, row_id};
use super::{Pass, Secret};
use crate::objects::spec::IngressSpec;
use crate::objects::{Body, CA_KEY};
use crate::problem::{Checked, Fault};
use crate::{Kind, Object, ObjectRef, Reason, owner_of};

const END_OF_CERTIFICATE: &str = "-----END CERTIFICATE-----";
/// The name of the SNI that applies if no other does.
const ANY_NAME: &str = "*";
const DEFAULT_SETTING: &str = "ingress_default_certificate";

/// A host of an Ingress that needs a certificate.
pub struct WantedServerName<'a> {
    ingress: &'a Object,
    /// The index of its entry in `spec.tls`, if it has one.
    index: usize,
    host: &'a str,
    /// `None` if the Secret can't be used.
    certificate: Option<Uuid>,
    source: NameSource,
}

/// Why a host needs a certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NameSource {
    /// An entry of `spec.tls` lists it.
    Listed,
    /// No entry lists this host of a rule, but the entry's certificate is valid for it.
    Certificate,
    /// The entry lists it, and relies on the default certificate of ingress-nginx.
    WithoutSecret,
    /// `force-ssl-redirect` sends its clients to HTTPS.
    Redirected,
}

impl<'a> Pass<'a> {
    /// Gives the default certificate to all hosts that have no other. Returns whether there is one.
    pub(super) fn add_default_certificate(&mut self) -> bool {
        let Some(id) = &self.options.default_certificate else {
            return false;
        };
        self.result.secrets.insert(id.clone());
        if self.frozen.objects.contains(id) {
            return self.rows.present.find("snis", "name", ANY_NAME).is_some();
        }

        let added = match self.objects.get(id) {
            Some(secret) => self.add_default_sni(secret),
            None if self.assumes_secrets => Ok(()),
            None => Err(Fault::not_found(DEFAULT_SETTING, id).into()),
        };
        let Err(faults) = added else {
            return true;
        };

        tracing::debug!(secret = %id, "the default certificate can't be used");
        let problems = faults.into_iter().map(|fault| fault.of(id));
        self.result.problems.extend(problems);
        false
    }

    fn add_default_sni(&mut self, secret: &Object) -> Checked<()> {
        let owner = &secret.id;
        let certificate =
            self.certificate(secret, DEFAULT_SETTING, &owner.namespace, &owner.name)?;

        let sni = json!({"name": ANY_NAME, "certificate": {"id": certificate}});
        let added = self
            .rows
            .add(owner, "snis", row_id(owner, "sni/default"), sni);
        added.map_err(|rejection| rejection.faults(|_| DEFAULT_SETTING.to_owned()))?;
        Ok(())
    }

    /// Notes the hosts of an Ingress that always redirects to HTTPS, unless a trusted load balancer
    /// may end TLS for them. Those in `spec.tls` are noted anyway.
    pub(super) fn note_redirected_hosts(&mut self, ingress: &'a Object, spec: &'a IngressSpec) {
        if self.options.has_trusted_ips {
            return;
        }

        for host in spec.rules.iter().map(|rule| rule.host.as_str()) {
            let is_listed = (spec.tls.iter())
                .any(|tls| tls.hosts.is_empty() || tls.hosts.iter().any(|name| name == host));
            if !host.is_empty() && !is_listed {
                self.server_names.push(WantedServerName {
                    ingress,
                    index: 0,
                    host,
                    certificate: None,
                    source: NameSource::Redirected,
                });
            }
        }
    }

    /// Adds the certificates of an Ingress, and notes their hosts. Returns the hosts of its rules
    /// that must be refused, because their Secret is missing or invalid.
    pub(super) fn add_ingress_certificates(
        &mut self,
        ingress: &'a Object,
        spec: &'a IngressSpec,
    ) -> Vec<&'a str> {
        let rule_hosts = || spec.rules.iter().map(|rule| rule.host.as_str());
        let follows_nginx = self.options.nginx_annotations;
        let mut uncertified = Vec::new();

        for (index, tls) in spec.tls.iter().enumerate() {
            let mut hosts = Vec::from_iter(tls.hosts.iter().map(String::as_str));
            if hosts.is_empty() {
                hosts.extend(rule_hosts());
            }

            let wanted = |host, certificate, source| WantedServerName {
                ingress,
                index,
                host,
                certificate,
                source,
            };
            hosts.retain(|host| !host.is_empty());

            // Without a Secret, the hosts get the gateway's default certificate.
            if tls.secret_name.is_empty() {
                let hosts = hosts.into_iter().filter(|_| follows_nginx);
                let names = hosts.map(|host| wanted(host, None, NameSource::WithoutSecret));
                self.server_names.extend(names);
                continue;
            }

            let field = format!("spec.tls[{index}].secretName");
            let namespace = &ingress.id.namespace;
            let certificate = self.certificate(ingress, &field, namespace, &tls.secret_name);
            let certificate = certificate.unwrap_or_else(|faults| {
                // ingress-nginx serves these hosts with its default certificate.
                if follows_nginx {
                    for Fault { message, .. } in faults {
                        let message = format!("the default certificate applies, as {message}");
                        self.warn(ingress, &field, message);
                    }
                    return None;
                }

                self.report(ingress, faults);
                let is_covered = |host: &&str| {
                    tls.hosts.is_empty() || hosts.iter().any(|name| covers(name, host))
                };
                uncertified.extend(rule_hosts().filter(is_covered));
                None
            });

            for host in hosts {
                self.server_names
                    .push(wanted(host, certificate, NameSource::Listed));
            }

            // ingress-nginx also uses a Secret for the other hosts that it is valid for.
            if let Some(id) = certificate.filter(|_| follows_nginx && !tls.hosts.is_empty()) {
                let listed = || spec.tls.iter().flat_map(|tls| &tls.hosts);
                let unlisted = rule_hosts()
                    .filter(|host| !host.is_empty() && !listed().any(|name| covers(name, host)));
                for host in self.hosts_of_certificate(id, unlisted.collect()) {
                    self.server_names
                        .push(wanted(host, certificate, NameSource::Certificate));
                }
            }
        }
        uncertified
    }

    /// Those of the hosts for which a certificate is valid.
    fn hosts_of_certificate(&self, id: Uuid, mut hosts: Vec<&'a str>) -> Vec<&'a str> {
        if hosts.is_empty() {
            return hosts;
        }
        let fields = self.rows.get("certificates", id).map(|row| row.object());
        let text = fields.as_ref().and_then(|row| row.get("cert")?.as_str());
        let summaries = json!(pem::summaries(text.unwrap_or_default()));

        let names = summaries[0]["names"].as_array().into_iter().flatten();
        let names: Vec<_> = names.filter_map(Value::as_str).collect();
        hosts.retain(|host| names.iter().any(|name| is_valid_for(name, host)));
        hosts
    }

    /// Adds an SNI for each host that Ingresses have a certificate for.
    pub(super) fn add_server_names(&mut self, has_default: bool) {
        let all = std::mem::take(&mut self.server_names).into_iter();
        let (listed, others): (Vec<_>, Vec<_>) =
            all.partition(|wanted| wanted.source == NameSource::Listed);
        let mut by_host: BTreeMap<&str, Vec<WantedServerName>> = BTreeMap::new();
        for wanted in listed {
            by_host.entry(wanted.host).or_default().push(wanted);
        }

        // The other names must not take a host from an Ingress that has asked for it.
        let wildcards = by_host.keys().copied().filter(|name| name.starts_with('*'));
        let wildcards: Vec<_> = wildcards.collect();
        let mut unlisted = others;
        unlisted.retain(|wanted| {
            !by_host.contains_key(wanted.host)
                && !wildcards.iter().any(|name| is_valid_for(name, wanted.host))
        });
        self.add_unlisted_names(&unlisted, has_default);

        for (host, mut claimants) in by_host {
            if claimants.len() > 1 {
                let present = self.rows.present.find("snis", "name", host);
                let holder = present.and_then(|row| owner_of(row));
                claimants.sort_by_key(|wanted| Some(&wanted.ingress.id) != holder.as_ref());
            }

            // While the holder lacks its Secret, its row has the certificate of the next Ingress.
            // So the name is still its own when the Secret is back.
            let holder = &claimants[0].ingress.id;
            for wanted in &claimants {
                if let Some(certificate) = wanted.certificate {
                    self.add_sni(holder, wanted, certificate);
                }
            }
        }
    }

    /// Gives hosts the certificates that are valid for them, and warns about those that have none.
    fn add_unlisted_names(&mut self, names: &[WantedServerName], has_default: bool) {
        let mut certified = BTreeSet::new();
        for wanted in names {
            let (owner, host) = (&wanted.ingress.id, wanted.host);
            if let Some(certificate) = wanted.certificate
                && certified.insert(host)
            {
                // If the operator has created this SNI, that one stays.
                let sni = json!({"name": host, "certificate": {"id": certificate}});
                let id = row_id(owner, &format!("sni/{host}"));
                if self.rows.add(owner, "snis", id, sni).is_err() {
                    tracing::debug!(%owner, host, "a host already has a certificate");
                }
            }
        }

        if has_default {
            return;
        }
        for wanted in names.iter().filter(|it| !certified.contains(it.host)) {
            let field = match wanted.source {
                NameSource::Redirected => nginx::field("force-ssl-redirect"),
                _ => format!("spec.tls[{}].secretName", wanted.index),
            };
            let message = format!(
                "{} has no Secret, so it gets the certificate of the setting ssl_cert, which is \
                 self-signed by default; name a Secret in the setting {DEFAULT_SETTING}, or with \
                 --default-certificate",
                wanted.host
            );
            self.warn(wanted.ingress, &field, message);
        }
    }

    fn add_sni(&mut self, owner: &ObjectRef, wanted: &WantedServerName, certificate: Uuid) {
        let (ingress, host) = (wanted.ingress, wanted.host);
        let id = row_id(owner, &format!("sni/{host}"));
        let sni = json!({"name": host, "certificate": {"id": certificate}});
        let Err(rejection) = self.rows.add(owner, "snis", id, sni) else {
            return;
        };

        // Ingresses for the same host usually repeat its Secret, or have a copy of it.
        if let Rejection::Taken { holder, .. } = &rejection {
            let pem_of = |id| Some(self.rows.get("certificates", id)?.object().remove("cert"));
            let mut held = holder.parents().into_iter();
            if held.any(|(_, held)| held == certificate || pem_of(held) == pem_of(certificate)) {
                return;
            }
        }

        let field = format!("spec.tls[{}].hosts", wanted.index);
        let faults = rejection.faults(|_| field.clone()).into_iter();
        let faults = faults.map(|fault| Fault {
            message: format!("the certificate isn't used for {host}: {}", fault.message),
            ..fault
        });
        self.report(ingress, faults);
    }

    /// The ID of the certificate in the TLS Secret that a field of `user` names.
    pub(super) fn certificate(
        &mut self,
        user: &Object,
        field: &str,
        namespace: &str,
        name: &str,
    ) -> Checked<Option<Uuid>> {
        let Some(secret) = self.secret(user, field, namespace, name)? else {
            return Ok(None);
        };
        let owner = &secret.object.id;
        let id = row_id(owner, "certificate");
        if !self.rows.allows_repeats && self.rows.get("certificates", id).is_some() {
            return Ok(Some(id));
        }

        let (cert, key) = (
            secret.text("tls.crt", field)?,
            secret.text("tls.key", field)?,
        );
        if contains_reference(cert) || contains_reference(key) {
            let message = format!("{owner} refers to a vault instead of containing PEM text");
            return Err(Fault::new(field, Reason::NotAllowed, message).into());
        }

        let certificate = json!({"cert": cert, "key": key});
        match self.rows.add(owner, "certificates", id, certificate) {
            Ok(_) => Ok(Some(id)),
            Err(rejection) => {
                let faults = rejection.faults(|_| String::new());
                Err(Fault::depends_on(field, owner, &faults).into())
            }
        }
    }

    /// Sets the fields of a service for the certificates that its Service names.
    pub(super) fn add_service_certificates(
        &mut self,
        service: &Object,
        fields: &mut Value,
    ) -> Checked<()> {
        if let Some(name) = service.annotation(CLIENT_CERTIFICATE) {
            let field = annotations::field(CLIENT_CERTIFICATE);
            if let Some(id) = self.certificate(service, &field, &service.id.namespace, name)? {
                fields["client_certificate"] = json!({"id": id});
            }
        }

        let mut authorities = Vec::new();
        for name in annotations::list(service, CA_CERTIFICATES) {
            let field = annotations::field(CA_CERTIFICATES);
            if let Some(secret) = self.secret(service, &field, &service.id.namespace, name)? {
                authorities.extend(self.authorities_in(secret, &field)?);
            }
        }
        if !authorities.is_empty() {
            fields["ca_certificates"] = json!(authorities);
        }
        Ok(())
    }

    /// The IDs of the CA certificates in a Secret or ConfigMap. Each can only exist once, so a
    /// row with an equal certificate is shared.
    pub(super) fn authorities_in(&mut self, secret: Secret, field: &str) -> Checked<Vec<Uuid>> {
        let owner = &secret.object.id;
        let bundle = authority_text(secret, field)?.trim_end();

        if bundle.is_empty() {
            return Err(Fault::invalid(field, format!("{owner} has no certificate")).into());
        }

        let mut ids = Vec::new();
        for (index, pem) in bundle.split_inclusive(END_OF_CERTIFICATE).enumerate() {
            let id = derived_authority_id(owner, index);
            let authority = json!({"cert": pem.trim_start()});
            match self.rows.add(owner, "ca_certificates", id, authority) {
                Ok(_) => ids.push(id),
                Err(Rejection::Taken {
                    field: "cert_digest",
                    holder,
                }) => ids.push(holder.id),
                Err(rejection) => {
                    let faults = rejection.faults(|_| String::new());
                    return Err(Fault::depends_on(field, owner, &faults).into());
                }
            }
        }
        Ok(ids)
    }

    /// Adds the CA certificates that plugins refer to, by the `id` in their Secret.
    pub(super) fn add_labelled_authorities(&mut self) {
        let mut secrets = self.of_our_class(Kind::Secret);
        secrets.retain(|object| object.is_ca_certificate());

        // Age alone must not decide who gets an ID, as an old Secret can be given any ID later.
        secrets.sort_by_cached_key(|object| {
            let is_trusted = self.options.trusts(&object.id.namespace);
            (!is_trusted, !self.holds_its_id(object))
        });

        for object in secrets {
            self.result.secrets.insert(object.id.clone());
            let added = match (&object.body, &object.fault) {
                (Body::Secret(data), None) => self.add_authority(Secret { object, data }),
                (_, fault) => Err(Vec::from_iter(fault.clone())),
            };
            self.report(object, added.err().unwrap_or_default());
        }
    }

    /// Whether the ID in a labelled Secret is that of a row which the Secret owns already.
    fn holds_its_id(&self, object: &Object) -> bool {
        let Body::Secret(data) = &object.body else {
            return false;
        };
        let id = chosen_authority_id(Secret { object, data }).ok();
        let row = id.and_then(|id| self.rows.present.get("ca_certificates", &id));
        row.is_some_and(|row| owner_of(row).as_ref() == Some(&object.id))
    }

    fn add_authority(&mut self, secret: Secret) -> Checked<()> {
        let id = chosen_authority_id(secret)?;
        let authority = json!({"cert": authority_text(secret, "data")?});

        let owner = &secret.object.id;
        let added = self.rows.add(owner, "ca_certificates", id, authority);
        added.map_err(|rejection| rejection.faults(|_| "data".to_owned()))?;
        Ok(())
    }
}

/// The ID of a CA certificate that an object names. It has version 8, which no Secret can choose.
fn derived_authority_id(owner: &ObjectRef, index: usize) -> Uuid {
    let id = row_id(owner, &format!("authority/{index}"));
    Builder::from_custom_bytes(id.into_bytes()).into_uuid()
}

/// The ID that a labelled Secret asks for.
fn chosen_authority_id(secret: Secret) -> Result<Uuid, Fault> {
    let id = Uuid::try_parse(secret.text("id", "data")?.trim())
        .map_err(|_| Fault::invalid("data.id", "expected a UUID"))?;
    if id.get_version() == Some(Version::Custom) {
        let message = "UUIDs of version 8 are reserved for the IDs that Troop derives";
        return Err(Fault::new("data.id", Reason::NotAllowed, message));
    }
    Ok(id)
}

fn authority_text<'s>(secret: Secret<'s>, field: &str) -> Result<&'s str, Fault> {
    secret
        .text("cert", field)
        .or_else(|_| secret.text(CA_KEY, field))
}

/// Whether a name in a certificate is valid for a host. Its wildcard stands for one label.
fn is_valid_for(name: &str, host: &str) -> bool {
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent),
        _ => name.eq_ignore_ascii_case(host),
    }
}

/// Whether a host of `spec.tls`, which may have a wildcard, stands for the host of a rule.
fn covers(name: &str, host: &str) -> bool {
    match name.strip_prefix('*') {
        Some(suffix) => host.ends_with(suffix),
        None => name == host,
    }
}
