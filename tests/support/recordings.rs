//! Differences that apply to all of Kong's recordings in `tests/golden`.

/// The endings of the options that are `true` by default, so that secrets only reach the right
/// server. In Kong, they are `false`.
const VERIFYING_OPTIONS: [&str; 3] = ["https_verify", "ssl_verify", "verify_ldap_host"];

/// Returns the JSON text of a recording as it would be if Kong verified certificates by default.
pub fn with_verification(recording: &str) -> String {
    let mut text = recording.to_owned();
    for name in VERIFYING_OPTIONS {
        for start in [format!("{name}\":"), format!("{name}\": ")] {
            text = text.replace(&format!("{start}false"), &format!("{start}true"));
        }
    }
    text
}
