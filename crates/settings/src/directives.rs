//! Settings whose values are those of nginx directives.
//!
//! Kong pastes them into nginx's configuration, so they can have quotes, and further directives
//! after a `;`. A value that Troop can't use is a warning. [`crate::nginx`] decides whether the
//! other directives are losses.

use std::collections::BTreeMap;

use troop_http::Version;
use troop_http::directives::{FixedHeaders, GzipProxied, GzipTypes, RetryConditions, statements};

use crate::value::{SettingKind, SettingValue, Size, TimeSpan};

/// What the names of these settings start with.
const PREFIX: &str = "nginx_proxy_";

/// Takes a directive's name and arguments, and returns the valid text of its setting.
type ReadDirective = fn(&str, &[String]) -> Result<String, String>;

const DIRECTIVES: [(&str, ReadDirective); 14] = [
    ("add_header", header),
    ("client_body_temp_path", directory),
    ("gzip", keywords::<bool>),
    ("gzip_comp_level", words::<GzipLevel>),
    ("gzip_http_version", words::<Version>),
    ("gzip_min_length", words::<Size>),
    ("gzip_proxied", keywords::<GzipProxied>),
    ("gzip_types", words::<GzipTypes>),
    ("gzip_vary", keywords::<bool>),
    ("proxy_buffer_size", words::<HeadSize>),
    ("proxy_max_temp_file_size", words::<Size>),
    ("proxy_next_upstream", keywords::<RetryConditions>),
    ("proxy_next_upstream_timeout", words::<TimeSpan>),
    ("proxy_next_upstream_tries", words::<u32>),
];

/// Whether one of these settings is for this directive.
pub fn is_supported(directive: &str) -> bool {
    DIRECTIVES.iter().any(|(name, _)| *name == directive)
}

/// Replaces the texts of these settings by valid ones. Returns warnings about what was left out.
pub fn normalize(texts: &mut BTreeMap<String, String>) -> Vec<String> {
    let (mut valid, mut warnings) = (BTreeMap::new(), Vec::new());
    for (directive, _) in DIRECTIVES {
        let setting = format!("{PREFIX}{directive}");
        let Some(text) = texts.remove(&setting).filter(|text| !text.is_empty()) else {
            continue;
        };
        let all = statements(&format!("{directive} {text}")).unwrap_or_else(|why| {
            warnings.push(format!("{setting} has no effect: {why}"));
            Vec::new()
        });
        let part = if all.len() > 1 { "a part of " } else { "" };
        for (name, arguments) in all.iter().filter_map(|words| words.split_first()) {
            if let Err(why) = add(name, arguments, &mut valid) {
                warnings.push(format!("{part}{setting} has no effect: {why}"));
            }
        }
    }
    texts.extend(valid);
    warnings
}

fn add(
    name: &str,
    arguments: &[String],
    valid: &mut BTreeMap<String, String>,
) -> Result<(), String> {
    let Some((_, read)) = DIRECTIVES.into_iter().find(|(known, _)| *known == name) else {
        return Err(format!("{name} is not supported after ';'"));
    };
    let text = read(name, arguments)?;
    let setting = valid.entry(format!("{PREFIX}{name}")).or_default();
    if !setting.is_empty() {
        if name != "add_header" {
            return Err(format!("{name} is set twice"));
        }
        setting.push_str("; add_header ");
    }
    setting.push_str(&text);
    Ok(())
}

fn words<T: SettingValue>(name: &str, arguments: &[String]) -> Result<String, String> {
    let text = arguments.join(" ");
    T::read(name, &text)?;
    Ok(text)
}

fn keywords<T: SettingValue>(name: &str, arguments: &[String]) -> Result<String, String> {
    words::<T>(name, &[arguments.join(" ").to_ascii_lowercase()])
}

fn header(name: &str, arguments: &[String]) -> Result<String, String> {
    let escaped = arguments
        .iter()
        .map(|word| word.replace('\\', "\\\\").replace('"', "\\\""));
    let quoted = Vec::from_iter(escaped.map(|word| format!("\"{word}\"")));
    words::<FixedHeaders>(name, &quoted)
}

/// Numbers may follow, for nginx's subdirectories. Files without names need none.
fn directory(name: &str, arguments: &[String]) -> Result<String, String> {
    match arguments {
        [path, levels @ ..] if levels.iter().all(|n| n.parse::<u8>().is_ok()) => Ok(path.clone()),
        _ => Err(format!("{name} needs a path, in quotes if it has spaces")),
    }
}

macro_rules! parsed {
    ($($ty:ty),+) => {
        $(impl SettingValue for $ty {
            const KIND: SettingKind = SettingKind::String;

            fn read(name: &str, text: &str) -> Result<Self, String> {
                text.parse().map_err(|error| format!("{name}: {error}"))
            }
        })+
    };
}

parsed!(FixedHeaders, GzipProxied, GzipTypes, RetryConditions);

impl SettingValue for Version {
    const KIND: SettingKind = SettingKind::Enum(&["1.0", "1.1"]);

    fn read(name: &str, text: &str) -> Result<Self, String> {
        match text {
            "1.0" => Ok(Self::Http10),
            "1.1" => Ok(Self::Http11),
            _ => Err(format!("{name} must be 1.0 or 1.1: '{text}'")),
        }
    }
}

/// From 1, the fastest, to 9.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GzipLevel(pub u32);

impl SettingValue for GzipLevel {
    const KIND: SettingKind = SettingKind::Number;

    fn read(name: &str, text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(level @ 1..=9) => Ok(Self(level)),
            _ => Err(format!("{name} must be a number from 1 to 9: '{text}'")),
        }
    }
}

/// Maximum size of a response's headers, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeadSize(pub usize);

impl SettingValue for HeadSize {
    const KIND: SettingKind = SettingKind::String;

    fn read(name: &str, text: &str) -> Result<Self, String> {
        match Size::read(name, text)?.0 {
            size if (1 << 10..=1 << 30).contains(&size) => Ok(Self(size as usize)),
            _ => Err(format!("{name} must be from 1k to 1g: '{text}'")),
        }
    }
}
