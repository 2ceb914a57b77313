//! Finds the format that each access log names after its path.
//!
//! A format can come from parts of nginx's configuration that Troop doesn't read, and so can a
//! variable. Therefore, what can't be used is a warning, and never prevents a start.

use troop_plugin::log_format::LogFormat;

use crate::Settings;

const STREAM_LOG: &str = "proxy_stream_access_log";

impl Settings {
    /// The format of the access log with this setting.
    pub fn log_format(&self, log: &str) -> LogFormat {
        let default = match log {
            "proxy_access_log" => "kong_log_format",
            STREAM_LOG => "basic",
            _ => "combined",
        };
        let named = self.log_parameters(log).next();
        let found = named.and_then(|name| self.find_log_format(log, name));
        found
            .or_else(|| LogFormat::predefined(default))
            .expect("the default formats are predefined")
    }

    /// Access log settings, each with the unknown format that it names after the path.
    pub fn ignored_log_formats(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let logs = self.access_log_settings().into_iter();
        logs.filter_map(|(log, _)| {
            let name = self.log_parameters(log).next()?;
            let is_unknown = self.find_log_format(log, name).is_none();
            is_unknown.then_some((log, name))
        })
    }

    /// Warnings about the formats of access logs.
    pub fn log_format_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for log in ["proxy_access_log", STREAM_LOG] {
            let (setting, formats, problems) = self.defined_log_formats(log);
            for why in problems {
                warnings.push(format!("a part of {setting} has no effect: {why}"));
            }
            for name in formats.iter().flat_map(LogFormat::unknown_variables) {
                warnings.push(format!(
                    "{setting}: Troop has no variable ${name}, so it is logged without a value"
                ));
            }
        }

        for (log, name) in self.ignored_log_formats() {
            let (setting, ..) = self.defined_log_formats(log);
            warnings.push(format!(
                "{log}: '{name}' is not a format of {setting}, so the default format is used"
            ));
        }
        for (log, _) in self.access_log_settings() {
            for parameter in self.log_parameters(log).skip(1) {
                warnings.push(format!(
                    "{log}: '{parameter}' has no effect: only a path and a format are supported"
                ));
            }
        }
        warnings
    }

    /// The words after the path.
    fn log_parameters(&self, log: &str) -> impl Iterator<Item = &str> + use<'_> {
        let text = self.texts.get(log).map_or("", String::as_str);
        text.trim_end_matches(';').split_whitespace().skip(1)
    }

    fn find_log_format(&self, log: &str, name: &str) -> Option<LogFormat> {
        let (_, defined, _) = self.defined_log_formats(log);
        let found = defined.into_iter().find(|format| format.name == name);
        found.or_else(|| LogFormat::predefined(name))
    }

    /// The setting that defines formats for this log, its formats, and its mistakes.
    fn defined_log_formats(&self, log: &str) -> (&'static str, Vec<LogFormat>, Vec<String>) {
        let (setting, text) = match log {
            STREAM_LOG => ("nginx_stream_log_format", &self.nginx_stream_log_format),
            _ => ("nginx_http_log_format", &self.nginx_http_log_format),
        };
        let (formats, problems) = text
            .as_deref()
            .map(LogFormat::parse_all)
            .unwrap_or_default();
        (setting, formats, problems)
    }
}
