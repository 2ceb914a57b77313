//! Gives Troop's settings the values of the nginx directives that do the same.
//!
//! Nothing records what was applied. The search for losses asks [`is_in_effect`] instead, so a
//! value that can't be used is never mistaken for an applied one.

use std::collections::BTreeMap;

use super::syntax::Directive;
use super::{FoundDirective, NginxBlock, Origin, effects, headers, request_headers};
use crate::{Setting, Settings, Sources, TABLE, check, settings_in_message};

/// The settings that can hold several directives, and what separates these.
const LISTS: [(&str, &str); 5] = [
    ("lua_ssl_trusted_certificate", ", "),
    ("nginx_http_log_format", "; log_format "),
    ("nginx_http_lua_shared_dict", "; lua_shared_dict "),
    ("nginx_stream_log_format", "; log_format "),
    ("trusted_ips", ", "),
];

/// The texts of settings, by their names.
type SettingTexts = BTreeMap<&'static str, String>;

impl Settings {
    /// These settings, with the values of all directives that Troop can apply. A directive whose
    /// loss is accepted stays without effect.
    pub(crate) fn with_directives(self) -> Self {
        let found = super::find_directives(&self);
        let inheritance = Inheritance::of(&found);
        let applicable = found.iter().filter(|found| {
            // A known setting warns about the further directives in its value.
            let follows_known_setting = matches!(&found.origin,
                Origin::Setting(name) if TABLE.iter().any(|setting| setting.name == name));
            found.is_certain
                && !follows_known_setting
                && !self.accept_losses.contains(&found.loss_name())
                && !inheritance.is_overridden(&self, found)
        });
        let applicable: Vec<_> = applicable.collect();

        let mut texts = SettingTexts::new();
        for found in &applicable {
            self.add_text(found, &mut texts);
        }
        let mut settings = self.with_valid_texts(texts);

        let directives = applicable
            .iter()
            .map(|found| (&found.directive, found.block));
        settings.fixed_request_headers = directives
            .clone()
            .filter_map(|(directive, block)| request_headers::header(directive, block))
            .collect();
        headers::apply(directives, &mut settings.nginx_proxy_add_header.added);
        settings
    }

    fn add_text(&self, found: &FoundDirective, texts: &mut SettingTexts) {
        let (directive, block) = (&found.directive, found.block);
        let setting = effects::replacing_setting(&directive.name, block);
        let Some(setting) = setting.filter(|setting| can_take(setting, directive, block)) else {
            return;
        };

        // Kong writes the certificate of `client_ssl` into its locations, where it wins.
        if setting.name.starts_with("client_ssl_cert") {
            if !self.client_ssl {
                texts.insert("client_ssl", "on".to_owned());
                texts.insert(setting.name, directive.arguments.join(" "));
            }
            return;
        }
        if effects::has_value(self, setting, directive) {
            return;
        }

        // The setting applies to plugins too, whose connections must keep working.
        let depth = directive.argument(0).parse::<u32>();
        if directive.name == "proxy_ssl_verify_depth"
            && depth.is_ok_and(|depth| depth < self.lua_ssl_verify_depth)
        {
            return;
        }

        let value = match directive.name.as_str() {
            "log_format" => super::quoted(&directive.arguments),
            _ => directive.arguments.join(" "),
        };
        let given = self.given_text(setting);
        match LISTS.iter().find(|(name, _)| *name == setting.name) {
            Some((_, separator)) => {
                let given = given.unwrap_or_default().trim_end_matches(';');
                let text = texts.entry(setting.name).or_insert_with(|| given.into());
                if !text.is_empty() {
                    text.push_str(separator);
                }
                text.push_str(&value);
            }
            None if given.is_none() || depth_of_setting(setting) < block.depth() => {
                texts.insert(setting.name, value);
            }
            None => {}
        }
    }

    /// The value that the operator has given a setting.
    fn given_text(&self, setting: &Setting) -> Option<&str> {
        let text = self.texts.get(setting.name).filter(|text| !text.is_empty());
        text.filter(|_| self.explicit.contains(setting.name))
            .map(String::as_str)
    }

    /// These settings with those of the texts that cause no new error.
    fn with_valid_texts(self, mut texts: SettingTexts) -> Self {
        if texts.is_empty() {
            return self;
        }

        let (_, known_errors) = self.with_texts(&SettingTexts::new());
        loop {
            let (settings, mut errors) = self.with_texts(&texts);
            errors.retain(|error| !known_errors.contains(error));
            if errors.is_empty() {
                return settings;
            }

            let count = texts.len();
            for name in errors.iter().flat_map(|error| settings_in_message(error)) {
                texts.remove(name);
                if name.starts_with("client_ssl_cert") {
                    texts.retain(|name, _| !name.starts_with("client_ssl"));
                }
            }
            if texts.len() == count {
                return self;
            }
        }
    }

    /// These settings with further values, and all errors of the result.
    fn with_texts(&self, further: &SettingTexts) -> (Self, Vec<String>) {
        let mut errors = Vec::new();
        let mut texts = Sources::default().texts(&mut errors);
        (texts.values, texts.explicit) = (self.texts.clone(), self.explicit.clone());
        for (name, text) in further {
            texts.values.insert((*name).to_owned(), text.clone());
        }

        let mut settings = Self::from_texts(texts, &mut errors);
        settings.prefix.clone_from(&self.prefix);
        settings.sources.clone_from(&self.sources);
        check::all(&settings, &mut errors);
        (settings, errors)
    }
}

/// Whether a setting that does what the directive does should also get its value.
fn can_take(setting: &Setting, directive: &Directive, block: NginxBlock) -> bool {
    match directive.name.as_str() {
        // Headers are applied one by one, so that an unusable one doesn't affect the others.
        "add_header" => false,
        // These depend on how Kong was started, and on the folders of its image.
        "daemon" | "client_body_temp_path" | "lua_package_path" => false,
        "lua_shared_dict" => !effects::is_harmless(directive, block),
        "lua_ssl_trusted_certificate" | "proxy_ssl_trusted_certificate" => true,
        "log_format" | "set_real_ip_from" => true,
        "proxy_ssl_certificate" | "proxy_ssl_certificate_key" | "proxy_ssl_verify_depth" => true,
        "ssl_client_certificate" | "ssl_verify_client" | "ssl_verify_depth" => true,
        // Other settings, such as `plugins`, aren't directives.
        name => {
            let has_further = directive.arguments.concat().contains(';');
            let mut names = setting.aliases.iter().chain([&setting.name]);
            let is_directive = names.any(|setting| {
                super::directive_and_block(setting).is_some_and(|(own, _)| own == name)
            });
            is_directive && !has_further
        }
    }
}

/// The [depth](NginxBlock::depth) of the block into which Kong writes a setting. One that has a
/// name for `http` and one for the proxy counts as the proxy's.
fn depth_of_setting(setting: &Setting) -> Option<usize> {
    let mut names = setting.aliases.iter().chain([&setting.name]);
    let is_of_proxy = |name: &str| name.trim_start_matches("nginx_").starts_with("proxy_");
    if names.any(|name| is_of_proxy(name) || *name == "trusted_ips") {
        NginxBlock::ProxyServer.depth()
    } else {
        NginxBlock::Http.depth()
    }
}

/// Whether Troop does what a directive asks for in this block.
pub fn is_in_effect(settings: &Settings, directive: &Directive, block: NginxBlock) -> bool {
    let present = &settings.nginx_proxy_add_header.added;
    let setting = effects::replacing_setting(&directive.name, block);
    let request_header = request_headers::header(directive, block);
    headers::is_applied(directive, block, present)
        || request_header.is_some_and(|header| settings.fixed_request_headers.contains(&header))
        || setting.is_some_and(|setting| effects::has_value(settings, setting, directive))
}

/// Which directives of the proxy have no effect in nginx, because an inner block has its own.
pub(super) struct Inheritance<'a> {
    /// The depth of the innermost directive with each name.
    depths: BTreeMap<&'a str, usize>,
}

impl<'a> Inheritance<'a> {
    pub(super) fn of(found: &'a [FoundDirective]) -> Self {
        let mut depths = BTreeMap::new();
        for found in found.iter().filter(|found| found.is_certain) {
            if let Some(depth) = found.block.depth() {
                let innermost = depths.entry(found.directive.name.as_str()).or_insert(depth);
                *innermost = depth.max(*innermost);
            }
        }
        Self { depths }
    }

    /// This is only true of directives that Troop could apply.
    pub(super) fn is_overridden(&self, settings: &Settings, found: &FoundDirective) -> bool {
        let name = found.directive.name.as_str();
        let Some(depth) = found.block.depth() else {
            return false;
        };
        let has_inner = self.depths.get(name).is_some_and(|inner| *inner > depth);

        if matches!(name, "add_header" | "proxy_hide_header") {
            return has_inner;
        }
        effects::replacing_setting(name, found.block).is_some_and(|setting| {
            // Kong writes these two even if they have their default.
            let is_written = matches!(name, "real_ip_header" | "real_ip_recursive")
                || settings.given_text(setting).is_some();
            has_inner || is_written && depth_of_setting(setting) > Some(depth)
        })
    }
}
