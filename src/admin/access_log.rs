//! The access log of the Admin API and status API.

use std::sync::Arc;
use std::time::{Instant, SystemTime};

use crate::admin::request;
use crate::admin::table::PathParams;
use crate::services::files::{LogFile, nginx_time};

/// Entities whose endpoint key is a secret.
const SECRET_NAMES: &[&str] = &["keyauth_credentials", "oauth2_tokens", "sessions"];

/// An access log.
#[derive(Clone)]
pub struct AccessLog {
    file: Arc<LogFile>,
}

/// The fields of a line.
pub struct AccessLogEntry<'a> {
    pub client: &'a str,
    /// Name of the user, or `-`.
    pub user: &'a str,
    pub method: &'a str,
    pub path: &'a str,
    pub version: &'a str,
    pub status: u16,
    pub bytes: u64,
    pub agent: &'a str,
}

impl AccessLog {
    pub fn new(file: Arc<LogFile>) -> Self {
        Self { file }
    }

    pub fn add(&self, entry: &AccessLogEntry) {
        let time = nginx_time(SystemTime::now());
        let AccessLogEntry {
            client,
            user,
            method,
            path,
            version,
            status,
            bytes,
            agent,
        } = entry;
        // a client must not be able to end the line or its quotes
        let [path, agent] =
            [path, agent].map(|text| text.replace(|c: char| c == '"' || c.is_control(), "?"));
        let line = format!(
            "{client} - {user} [{time}] \"{method} {path} {version}\" {status} {bytes} \"-\" \
             \"{agent}\""
        );
        self.file.append(line.into(), Instant::now(), false);
    }
}

/// The path for logs: without the query and secret keys.
pub fn logged_path(pattern: &str, params: &PathParams, path: &str) -> String {
    // cache keys contain API keys and tokens
    if pattern == "/cache/{key}" {
        return "/cache/******".to_owned();
    }
    if !params.iter().any(is_secret) {
        return path.to_owned();
    }
    params.iter().fold(pattern.to_owned(), |path, param| {
        let value = if is_secret(param) { "******" } else { &param.1 };
        path.replace(&format!("{{{}}}", param.0), value)
    })
}

fn is_secret((name, value): &(String, String)) -> bool {
    SECRET_NAMES.contains(&name.as_str()) && request::uuid(value).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn params(list: &[(&str, &str)]) -> PathParams {
        list.iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn secrets_in_paths_are_hidden() {
        let pattern = "/consumers/{consumers}/key-auth/{keyauth_credentials}";
        let by_key = params(&[("consumers", "bob"), ("keyauth_credentials", "hunter2")]);
        assert_eq!(
            logged_path(pattern, &by_key, "/consumers/bob/key-auth/hunter2"),
            "/consumers/bob/key-auth/******"
        );
        let cached = params(&[("key", "keyauth_credentials:hunter2:::::")]);
        let path = "/cache/keyauth_credentials:hunter2:::::";
        assert_eq!(logged_path("/cache/{key}", &cached, path), "/cache/******");
        let id = "4e13f54a-bbf1-47a8-8777-255fed7116f2";
        let by_id = params(&[("consumers", "bob"), ("keyauth_credentials", id)]);
        let path = format!("/consumers/bob/key-auth/{id}");
        assert_eq!(logged_path(pattern, &by_id, &path), path);
        assert_eq!(
            logged_path(
                "/services/{services}",
                &params(&[("services", "a b")]),
                "/services/a%20b"
            ),
            "/services/a%20b"
        );
    }
}
