//! The settings of hybrid mode, as Compose files and Kong's chart have them.

use support::{Folder, Output, free_ports, troop};
use troop_settings::Settings;

use super::Pair;

const DATA_PLANE: (&str, &str) = ("role", "data_plane");
const CONTROL_PLANE: (&str, &str) = ("role", "control_plane");

/// Runs `troop check`, which connects to no control plane.
fn check(folder: &Folder, pair: &Pair, settings: &[(&str, &str)]) -> Output {
    let prefix = folder.path("prefix");
    let [proxy, admin, cluster] = free_ports::<3>().map(|address| address.to_string());
    let base = [
        ("prefix", prefix.as_str()),
        ("proxy_listen", &proxy),
        ("admin_listen", &admin),
        ("cluster_listen", &cluster),
        ("admin_gui_listen", "off"),
        ("status_listen", "off"),
    ];
    troop(
        &["check"],
        &[&base[..], &pair.settings(), settings].concat(),
    )
}

#[test]
fn the_usual_settings_are_accepted() {
    let folder = Folder::create();
    let pair = Pair::generate(&folder);
    let [port] = free_ports::<1>().map(|address| address.port());
    let both_families = format!("0.0.0.0:{port} ssl, [::]:{port} ssl");

    let accepted: [&[(&str, &str)]; 5] = [
        // Kong's chart writes these.
        &[
            CONTROL_PLANE,
            ("cluster_listen", &both_families),
            ("proxy_listen", "off"),
            ("cluster_telemetry_listen", "0.0.0.0:8006 ssl"),
        ],
        &[
            DATA_PLANE,
            ("database", "off"),
            ("cluster_listen", "off"),
            ("cluster_control_plane", "cluster.gateway.test:8005"),
            ("cluster_telemetry_endpoint", "cluster.gateway.test:8006"),
            ("lua_ssl_trusted_certificate", &pair.certificate),
        ],
        // A Compose file often gives both roles one file of variables.
        &[
            DATA_PLANE,
            ("database", "off"),
            ("pg_host", "postgres.test"),
            ("cluster_mtls", "shared"),
            ("cluster_control_plane", "kong_cp.test"),
            ("declarative_config", "/no/such/kong.yml"),
        ],
        &[DATA_PLANE, ("cluster_rpc", "on"), ("konnect_mode", "off")],
        // Without a role, these never had an effect.
        &[
            ("cluster_mtls", "pki_check_cn"),
            ("cluster_ocsp", "on"),
            ("cluster_use_proxy", "on"),
            ("konnect_mode", "on"),
        ],
    ];
    for settings in accepted {
        let checked = check(&folder, &pair, settings);
        assert!(checked.success, "{settings:?}: {checked:?}");
    }
}

#[test]
fn what_cannot_work_is_rejected_with_its_reason() {
    let folder = Folder::create();
    let pair = Pair::generate(&folder);
    let pki = ("cluster_mtls", "pki");
    let authority = ("cluster_ca_cert", pair.certificate.as_str());

    let rejected: [(&[(&str, &str)], &str); 13] = [
        (&[DATA_PLANE, ("konnect_mode", "on")], "Konnect"),
        (&[DATA_PLANE, ("cluster_use_proxy", "on")], "use_proxy"),
        (&[DATA_PLANE, ("database", "postgres")], "only in-memory"),
        (&[DATA_PLANE, ("cluster_dp_labels", "eu")], "key and a"),
        (&[DATA_PLANE, ("cluster_cert", "")], "gen_cert"),
        (&[DATA_PLANE, ("cluster_cert_key", "/no")], "no such file"),
        (&[DATA_PLANE, ("cluster_mtls", "pki_check_cn")], "use pki"),
        (&[DATA_PLANE, ("ingress_controller", "on")], "members"),
        (&[CONTROL_PLANE, ("database", "off")], "must store"),
        (&[CONTROL_PLANE, ("cluster_listen", "off")], "one address"),
        (&[CONTROL_PLANE, pki], "cluster_ca_cert must be specified"),
        (
            &[CONTROL_PLANE, pki, authority, ("cluster_ocsp", "optional")],
            "revoked certificates would be accepted",
        ),
        (
            &[CONTROL_PLANE, ("cluster", "on"), authority],
            "the members of a cluster need cluster_secret",
        ),
    ];
    for (settings, reason) in rejected {
        let checked = check(&folder, &pair, settings);
        let names_reason = checked.stderr.contains(reason);
        assert!(
            !checked.success && names_reason,
            "{settings:?}: {checked:?}"
        );
    }
}

/// This only reads the settings, so that no node could ever connect to that address.
#[test]
fn an_address_of_konnect_is_rejected_without_konnect_mode() {
    let address = ("cluster_control_plane", "example.us.cp0.konghq.com:443");
    let errors = Settings::from_pairs(&[DATA_PLANE, address]).expect_err("it can't work");
    assert!(errors.to_string().contains("can't connect to Konnect"));
}
