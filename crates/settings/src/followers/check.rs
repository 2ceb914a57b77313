//! Validates the settings of followers, and of the nodes that accept them.

use schema::host::HostPort;

use crate::Settings;
use crate::check::{authorities, check_pair, host_and_port, readable};
use crate::value::{ClusterMtls, Database, Role, boolean};

/// Kong's limits for `cluster_dp_labels`: their number, and the bytes of a key or of a value.
const MAX_LABELS: usize = 10;
const MAX_LABEL_PART: usize = 63;

/// Kong's minimum for `cluster_data_plane_purge_delay`, in seconds.
const MIN_PURGE_DELAY: u64 = 60;

/// The control planes of Konnect have names in this domain.
const KONNECT_DOMAIN: &str = ".konghq.com";

/// Adds all errors to `errors`.
pub(crate) fn check(settings: &Settings, errors: &mut Vec<String>) {
    secrets(settings, errors);

    if settings.is_follower() {
        follower(settings, errors);
    }
    if settings.accepts_followers() {
        member(settings, errors);
    }

    match settings.role {
        Role::Traditional => {}
        Role::ControlPlane => control_plane(settings, errors),
        Role::DataPlane => data_plane(settings, errors),
    }
}

/// Checks that the secrets can be read, and that none of them grants the rights of another one.
fn secrets(settings: &Settings, errors: &mut Vec<String>) {
    let of_members = settings.cluster_secrets().unwrap_or_default();
    let mut earlier = vec![("cluster_secret", of_members)];

    for setting in settings.follower_secrets() {
        let name = setting.rights.setting();
        let secrets = match setting.read() {
            Ok(secrets) => secrets,
            Err(error) => {
                errors.push(error);
                continue;
            }
        };

        for (other_name, others) in &earlier {
            if secrets.iter().any(|secret| others.contains(secret)) {
                errors.push(format!(
                    "{name} must differ from {other_name}, or it would grant the same rights"
                ));
            }
        }
        earlier.push((name, secrets));
    }
}

/// Checks what applies to data planes and to other followers.
fn follower(settings: &Settings, errors: &mut Vec<String>) {
    if settings.cluster {
        errors.push("cluster = on makes the node a member, which a follower can't be".into());
    }
    if settings.ingress_controller {
        errors.push("ingress_controller = on: run the controller on the members instead".into());
    }
    labels(&settings.cluster_dp_labels, errors);

    if settings.cluster_follow.is_empty() {
        return;
    }
    if settings.role != Role::Traditional {
        errors.push(format!(
            "cluster_follow can't be used with role = {}; remove one of them",
            settings.role.as_str()
        ));
        return;
    }

    for address in &settings.cluster_follow {
        host_and_port("cluster_follow", address, errors);
    }
    if settings.database != Database::Embedded {
        errors.push(format!(
            "database = {}: a follower keeps a copy of the configuration in its prefix; set \
             database to embedded",
            settings.database.as_str()
        ));
    }
    if settings.follower_secrets().len() != 1 {
        errors.push(
            "cluster_follow requires either cluster_follower_secret or cluster_read_only_secret; \
             `troop cluster token` on a member prints the value"
                .into(),
        );
    }
}

fn labels(labels: &[String], errors: &mut Vec<String>) {
    if labels.len() > MAX_LABELS {
        errors.push(format!(
            "cluster_dp_labels can have at most {MAX_LABELS} labels"
        ));
    }

    for label in labels {
        let parts = label.split_once(':');
        if !parts.is_some_and(|(key, value)| is_label_part(key) && is_label_part(value)) {
            errors.push(format!(
                "cluster_dp_labels: '{label}' must be a key and a value, as in region:eu-west, \
                 each with up to {MAX_LABEL_PART} letters, digits and characters of -_.:"
            ));
        }
    }
}

fn is_label_part(text: &str) -> bool {
    let mut bytes = text.bytes();
    (1..=MAX_LABEL_PART).contains(&text.len())
        && bytes.all(|byte| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte))
}

/// Checks what applies to control planes and to other nodes that accept followers.
fn member(settings: &Settings, errors: &mut Vec<String>) {
    if settings.database == Database::Off {
        errors.push(
            "database = off: a node that accepts followers or data planes must store the \
             configuration; set database to embedded or postgres"
                .into(),
        );
    }

    // The check of a cluster has the same rule.
    if !settings.cluster && settings.cluster_listen.len() != 1 {
        errors.push(
            "cluster_listen must be one address, to which followers and data planes connect; \
             [::]:8005 listens on IPv4 and IPv6"
                .into(),
        );
    }
    let mut listeners = settings.cluster_listen.iter();
    if listeners.any(|listen| listen.proxy_protocol) {
        errors.push(
            "cluster_listen: proxy_protocol isn't supported; turn it off in the load balancer"
                .into(),
        );
    }
}

fn control_plane(settings: &Settings, errors: &mut Vec<String>) {
    if settings.cluster_data_plane_purge_delay < MIN_PURGE_DELAY {
        errors.push(format!(
            "cluster_data_plane_purge_delay must be {MIN_PURGE_DELAY} or greater"
        ));
    }

    // A control plane whose followers all have secrets needs no certificate.
    let has_secrets = !settings.follower_secrets().is_empty();
    if !settings.has_hybrid_certificates() {
        if !has_secrets {
            errors.push(
                "role = control_plane: the members of a cluster need cluster_secret, because \
                 data planes must not have certificates with which they could join it"
                    .into(),
            );
        }
        return;
    }
    if has_secrets && settings.cluster_cert.is_none() && settings.cluster_cert_key.is_none() {
        return;
    }

    hybrid_certificates(settings, errors);
    if settings.cluster_mtls != ClusterMtls::Pki {
        return;
    }
    if settings.cluster_ca_cert.is_none() {
        errors.push("cluster_ca_cert must be specified when cluster_mtls = \"pki\"".into());
    }
    if !matches!(text(settings, "cluster_ocsp"), "" | "off") {
        errors.push(
            "cluster_ocsp isn't supported, so revoked certificates would be accepted; set it to \
             off, and give data planes certificates that expire soon"
                .into(),
        );
    }
}

fn data_plane(settings: &Settings, errors: &mut Vec<String>) {
    let control_plane = &settings.cluster_control_plane;
    let address = HostPort::parse(control_plane);

    let is_konnect = address
        .as_ref()
        .is_ok_and(|address| address.host.ends_with(KONNECT_DOMAIN));
    if is_konnect || boolean(text(settings, "konnect_mode")) {
        errors.push(
            "Troop can't connect to Konnect or to another control plane of Kong; run a Troop as \
             the control plane, set cluster_control_plane to its address, and remove konnect_mode"
                .into(),
        );
    }
    if address.is_err() {
        errors.push(format!(
            "cluster_control_plane: '{control_plane}' must be a host and a port, as in \
             control-plane:8005"
        ));
    }

    if settings.database != Database::Off {
        errors.push(
            "only in-memory storage can be used when role = \"data_plane\"; set database to off"
                .into(),
        );
    }
    if boolean(text(settings, "cluster_use_proxy")) {
        errors.push(
            "cluster_use_proxy isn't supported; let the data plane connect directly, or through \
             a load balancer that passes TCP on"
                .into(),
        );
    }
    for secrets in settings.follower_secrets() {
        errors.push(format!(
            "{}: a data plane uses its certificate; remove this setting",
            secrets.rights.setting()
        ));
    }

    hybrid_certificates(settings, errors);
}

fn hybrid_certificates(settings: &Settings, errors: &mut Vec<String>) {
    match (&settings.cluster_cert, &settings.cluster_cert_key) {
        (Some(certificate), Some(key)) => {
            readable("cluster_cert", std::slice::from_ref(certificate), errors);
            readable("cluster_cert_key", std::slice::from_ref(key), errors);
            check_pair("cluster_cert", certificate, key, errors);
        }
        _ => errors.push(
            "cluster certificate and key must be provided to use Hybrid mode; set cluster_cert \
             and cluster_cert_key, which `troop hybrid gen_cert` creates"
                .into(),
        ),
    }

    match (settings.cluster_mtls, &settings.cluster_ca_cert) {
        (ClusterMtls::Pki, Some(entry)) => authorities("cluster_ca_cert", entry, errors),
        (ClusterMtls::PkiCheckCn, _) => errors.push(
            "cluster_mtls = pki_check_cn isn't supported; use pki, with an authority that only \
             issues certificates to your gateways"
                .into(),
        ),
        (ClusterMtls::Pki | ClusterMtls::Shared, _) => {}
    }
}

/// The value of one of Kong's settings that the table doesn't have. It is empty if it is unset.
fn text<'a>(settings: &'a Settings, name: &str) -> &'a str {
    settings.texts.get(name).map_or("", String::as_str)
}
