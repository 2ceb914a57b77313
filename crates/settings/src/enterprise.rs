//! Settings of Kong Gateway Enterprise that Troop doesn't have: those that protect something are
//! losses, and the others have no effect.

use crate::Settings;
use crate::losses::{Loss, loss_name};
use crate::value::RbacEnforcement;

pub const ENTERPRISE: &str = "only Kong Gateway Enterprise has it";

const ADMIN_GUI: &str = "people sign in to the console with a token ('troop admin create'), or \
    with openid-connect unless this loss is accepted";

/// Settings that protect something, and what to do instead. Without them, what the operator has
/// closed would be open.
const PROTECTING: &[(&str, &str)] = &[
    ("admin_gui_auth", ADMIN_GUI),
    ("portal_auth", "Troop has no developer portal"),
    (
        "keyring_enabled",
        "set encryption_keys, which encrypts the whole configuration on disk",
    ),
    ("fips", "Troop's TLS library isn't FIPS-validated"),
];

/// The others, so that they aren't taken for misspelt settings.
const OTHER_SETTINGS: &[&str] = &[
    "admin_emails_from",
    "admin_emails_reply_to",
    "admin_gui_auth_change_password_attempts",
    "admin_gui_auth_change_password_ttl",
    "admin_gui_auth_header",
    "admin_gui_auth_login_attempts",
    "admin_gui_auth_password_complexity",
    "admin_invitation_expiry",
    "cluster_allowed_common_names",
    "cluster_fallback_config_export",
    "cluster_fallback_config_import",
    "cluster_fallback_config_storage",
    "cluster_telemetry_endpoint",
    "cluster_telemetry_listen",
    "cluster_telemetry_server_name",
    "enforce_route_path_pattern",
    "event_hooks_enabled",
    "keyring_blob_path",
    "keyring_private_key",
    "keyring_public_key",
    "keyring_recovery_public_key",
    "keyring_strategy",
    "konnect_mode",
    "license_data",
    "license_path",
    "portal",
    "portal_api_listen",
    "portal_api_url",
    "portal_auth_conf",
    "portal_auth_login_attempts",
    "portal_auth_password_complexity",
    "portal_auto_approve",
    "portal_cors_origins",
    "portal_gui_host",
    "portal_gui_listen",
    "portal_gui_protocol",
    "portal_session_conf",
    "route_validation_strategy",
    "smtp_host",
    "smtp_mock",
    "smtp_port",
    "vitals",
    "vitals_strategy",
];

pub fn has(name: &str) -> bool {
    PROTECTING.iter().any(|(protecting, _)| *protecting == name) || OTHER_SETTINGS.contains(&name)
}

/// A loss for each protection that is switched on.
pub(crate) fn losses(settings: &Settings) -> Vec<Loss> {
    let mut losses = Vec::new();
    for (name, instead) in PROTECTING {
        let value = settings.texts.get(*name).map_or("", String::as_str);
        // the console then requires a sign-in
        let needs_token = (*name, value) == ("admin_gui_auth", "basic-auth")
            && matches!(
                settings.enforce_rbac,
                Some(RbacEnforcement::On | RbacEnforcement::Both)
            );
        let has_provider = *name == "admin_gui_auth" && settings.identity_provider().is_some();
        if !needs_token
            && !has_provider
            && !matches!(
                value.to_ascii_lowercase().as_str(),
                "" | "off" | "false" | "no" | "0"
            )
        {
            losses.push(Loss {
                name: loss_name("setting", name),
                description: format!("{name} is not supported: {instead}"),
            });
        }
    }
    losses
}
