//! Which environment variables are settings, which contain the path of a value, and which contain
//! secrets.

use std::collections::HashSet;

use crate::vaults::{VAULT_SETTINGS, is_vault_setting};
use crate::{IGNORED, Settings, TABLE};

/// Variables that are not settings, although they look like some: those of the plugin `datadog`.
const READ_BY_PLUGINS: [&str; 2] = ["KONG_DATADOG_AGENT_HOST", "KONG_DATADOG_AGENT_PORT"];

/// Whether a variable that starts with `KONG_` or `TROOP_` is a setting.
pub fn is_setting(variable: &str, value: &str) -> bool {
    !READ_BY_PLUGINS.contains(&variable) && !describes_service(variable, value)
}

/// Whether Kubernetes has set the variable for a service whose name starts with `kong` or `troop`,
/// such as `KONG_PROXY_SERVICE_HOST`, `KONG_PG_PORT=tcp://10.0.0.1:5432` or
/// `KONG_PROXY_PORT_80_TCP_ADDR`.
fn describes_service(variable: &str, value: &str) -> bool {
    if variable.ends_with("_SERVICE_HOST") || variable.contains("_SERVICE_PORT") {
        return true;
    }
    if variable.ends_with("_PORT") && (value.starts_with("tcp://") || value.starts_with("udp://")) {
        return true;
    }
    variable.split("_PORT_").skip(1).any(|rest| {
        let protocol = rest.trim_start_matches(|c: char| c.is_ascii_digit());
        protocol.len() < rest.len()
            && (protocol.starts_with("_TCP") || protocol.starts_with("_UDP"))
    })
}

/// The setting whose value is in a file, as in Kong's images: `pg_password` for the variable
/// `KONG_PG_PASSWORD_FILE`, which contains the file's path.
pub fn setting_in_file(name: &str) -> Option<&str> {
    let setting = name.strip_suffix("_file")?;
    (is_known(setting) && !is_known(name)).then_some(setting)
}

impl Settings {
    /// The environment variables with secrets of the node: those of secret settings, and those that
    /// secret settings refer to.
    pub fn secret_variables(&self) -> HashSet<String> {
        let mut variables = self.sources.referenced_variables();
        for name in secret_settings() {
            for prefix in ["KONG_", "TROOP_"] {
                let variable = format!("{prefix}{}", name.to_uppercase());
                variables.insert(format!("{variable}_FILE"));
                variables.insert(variable);
            }
        }
        variables
    }
}

/// Finds names that ask for a secret from a file, but aren't written in a way that Troop applies.
/// Starting without that secret could leave the node unprotected.
pub(super) fn check_secret_files(settings: &Settings, errors: &mut Vec<String>) {
    for name in &settings.explicit {
        let bare = name.strip_prefix("kong_").or(name.strip_prefix("troop_"));
        let Some(setting) = setting_in_file(bare.unwrap_or(name)) else {
            continue;
        };

        if secret_settings().any(|secret| secret == setting) {
            errors.push(format!(
                "{name} can't be applied: write {setting}_file in the settings file, or set the \
                 variable TROOP_{}_FILE",
                setting.to_uppercase()
            ));
        }
    }
}

/// All names of the secret settings.
pub fn secret_settings() -> impl Iterator<Item = &'static str> {
    let of_vaults = VAULT_SETTINGS.iter().filter(|s| s.field.encrypted);
    TABLE
        .iter()
        .filter(|setting| setting.secret)
        .flat_map(|setting| setting.aliases.iter().copied().chain([setting.name]))
        .chain(of_vaults.map(|setting| setting.name.as_str()))
}

fn is_known(name: &str) -> bool {
    TABLE
        .iter()
        .any(|setting| setting.name == name || setting.aliases.contains(&name))
        || IGNORED.iter().any(|setting| setting.name == name)
        || is_vault_setting(name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{SettingsError, Sources};

    fn settings(variables: &[(&str, &str)]) -> Result<Settings, SettingsError> {
        let mut environment = BTreeMap::new();
        for (name, value) in variables {
            environment.insert((*name).to_owned(), (*value).to_owned());
        }
        Settings::load(&Sources {
            environment,
            ..Sources::default()
        })
    }

    #[test]
    fn variables_of_kubernetes_for_services_are_not_settings() {
        let variables = [
            ("KONG_PROXY_SERVICE_HOST", "10.0.0.1"),
            ("KONG_PROXY_SERVICE_PORT", "80"),
            ("KONG_PROXY_SERVICE_PORT_KONG_PROXY_TLS", "443"),
            ("KONG_PROXY_PORT", "tcp://10.0.0.1:80"),
            ("KONG_PROXY_PORT_80_TCP", "tcp://10.0.0.1:80"),
            ("KONG_PROXY_PORT_80_TCP_PROTO", "tcp"),
            ("KONG_PROXY_PORT_80_TCP_PORT", "80"),
            ("KONG_PROXY_PORT_80_TCP_ADDR", "10.0.0.1"),
            ("TROOP_PORT_53_UDP_ADDR", "10.0.0.1"),
        ];
        for (variable, value) in variables {
            assert!(!is_setting(variable, value), "{variable}");
        }
        assert_eq!(settings(&variables).expect("valid").without_effect(), []);
        for (variable, value) in [
            ("KONG_PG_PORT", "5432"),
            ("KONG_PORT_MAPS", "80:8000"),
            ("KONG_HOST_PORTS", "80"),
        ] {
            assert!(is_setting(variable, value), "{variable}");
        }
    }

    #[test]
    fn a_variable_can_name_the_file_of_a_secret() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let secret = "s".repeat(40);
        std::fs::write(file.path(), format!("{secret}\n")).expect("written");
        let path = file.path().to_str().expect("a text");
        let variables = [
            ("KONG_CLUSTER_SECRET_FILE", path),
            ("KONG_SSL_CERT_FILE", ""),
        ];
        let found = settings(&variables).expect("valid");
        assert_eq!(found.cluster_secret, [secret]);
        assert!(found.ssl_cert.is_empty());
    }

    /// The sources of a settings file with this text, in which `PATH` names a file with `content`.
    fn with_files(text: &str, content: &str) -> (tempfile::TempDir, Sources) {
        let folder = tempfile::tempdir().expect("a folder");
        let [file, value] = ["troop.conf", "value"].map(|name| folder.path().join(name));
        std::fs::write(&value, content).expect("written");
        std::fs::write(&file, text.replace("PATH", &value.to_string_lossy())).expect("written");

        let sources = Sources {
            file: Some(file),
            ..Sources::default()
        };
        (folder, sources)
    }

    #[test]
    fn a_settings_file_can_name_the_file_of_every_secret() {
        // A few have a setting of their own with that suffix, whose file their vault reads.
        for name in secret_settings().filter(|name| !is_known(&format!("{name}_file"))) {
            let (folder, sources) = with_files(&format!("{name}_file = PATH"), "the-secret\n");
            let mut errors = Vec::new();
            let values = sources.texts(&mut errors).values;

            assert_eq!(errors, [""; 0], "{name}");
            assert_eq!(values.into_values().collect::<Vec<_>>(), ["the-secret"]);
            assert!(sources.files().contains(&folder.path().join("value")));
        }
    }

    #[test]
    fn a_password_file_that_is_not_applied_is_an_error() {
        for (text, content, expected) in [
            ("password_file = PATH.missing", "p", "could not read"),
            ("password_file = PATH", "\n", "is empty"),
            ("password_file = PATH\npassword =", "p", "are both set"),
            ("password_file: PATH", "p", "there is no `=`"),
            ("TROOP_PASSWORD_FILE=PATH", "p", "write password_file"),
        ] {
            let (_folder, sources) = with_files(text, content);
            let error = Settings::load(&sources).expect_err(text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn settings_whose_name_ends_with_file_are_paths_themselves() {
        assert_eq!(setting_in_file("resolver_hosts_file"), None);
        assert_eq!(setting_in_file("no_such_setting_file"), None);
        assert_eq!(setting_in_file("log_level_file"), Some("log_level"));
    }

    #[test]
    fn all_variables_with_secrets_are_known() {
        let given = [
            ("KONG_PG_PASSWORD", "{vault://env/my-password}"),
            ("KONG_PG_USER", "{vault://env/my-user}"),
            ("MY_PASSWORD", "p"),
            ("MY_USER", "u"),
        ];
        let secret = settings(&given).expect("valid").secret_variables();
        for (variable, is_secret) in [
            ("MY_PASSWORD", true),
            ("MY_USER", false),
            ("KONG_PG_RO_PASSWORD", true),
            ("TROOP_ADMIN_GUI_SSL_CERT_KEY", true),
            ("KONG_CLUSTER_SECRET_FILE", true),
            ("KONG_VAULT_HCV_TOKEN", true),
            ("KONG_PG_USER", false),
        ] {
            assert_eq!(secret.contains(variable), is_secret, "{variable}");
        }
    }

    #[test]
    fn a_value_and_a_file_exclude_each_other() {
        let both = [
            ("KONG_LOG_LEVEL", "info"),
            ("TROOP_LOG_LEVEL_FILE", "/etc/hostname"),
        ];
        let error = settings(&both).expect_err("an error").to_string();
        assert!(
            error.contains("KONG_LOG_LEVEL and TROOP_LOG_LEVEL_FILE are both set"),
            "{error}"
        );
    }

    #[test]
    fn a_missing_file_is_an_error() {
        let missing = [("KONG_LOG_LEVEL_FILE", "/no/such/file")];
        let error = settings(&missing).expect_err("an error").to_string();
        assert!(
            error.contains("KONG_LOG_LEVEL_FILE: could not read /no/such/file"),
            "{error}"
        );
    }

    #[test]
    fn the_login_to_the_vault_of_a_secret_setting_is_secret() {
        let sources = Sources {
            environment: [("KONG_PASSWORD".into(), "{vault://aws/password}".into())].into(),
            ..Sources::default()
        };
        let secret = sources.referenced_variables();
        assert!(secret.contains("AWS_SECRET_ACCESS_KEY"));
        assert!(!secret.contains("GCP_SERVICE_ACCOUNT"));
    }
}
