//! Reads the nginx configuration that Kong would run with: directives in settings, included files
//! and templates. Each directive is applied, harmless, or a [loss](crate::losses).

mod apply;
mod blocks;
mod effects;
mod files;
mod headers;
mod request_headers;
pub mod syntax;
pub mod template;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use troop_plugin::variables::Variable;

use crate::losses::{Loss, LossReport, loss_name};
use crate::{IGNORED, Settings, TABLE, directives, similar_setting};
use apply::Inheritance;
use blocks::BlockContext;
use syntax::Directive;
use template::Template;

/// Maximum depth of includes. It also ends a file that includes itself.
const MAX_INCLUDE_DEPTH: usize = 16;
/// Maximum number of files to read.
const MAX_FILES: usize = 1000;
/// Maximum number of lines that the description of a loss names.
const MAX_NAMED_LINES: usize = 10;

/// The part of Kong's nginx configuration that a directive is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NginxBlock {
    Main,
    Events,
    Http,
    Upstream,
    ProxyServer,
    /// `location /` of the proxy, which all requests pass.
    ProxyLocation,
    /// A location to which only Kong itself passes requests.
    InternalLocation,
    AdminServer,
    StatusServer,
    GuiServer,
    /// `stream`, and the servers in it.
    Stream,
}

impl NginxBlock {
    fn is_proxy_location(self) -> bool {
        matches!(self, Self::ProxyLocation | Self::InternalLocation)
    }

    /// The position among the blocks that all requests to the proxy pass, from the outermost.
    fn depth(self) -> Option<usize> {
        let blocks = [Self::Http, Self::ProxyServer, Self::ProxyLocation];
        blocks.iter().position(|block| *block == self)
    }
}

/// The block into which Kong inserts the settings with each prefix. Inner blocks come later, as
/// their values win.
const BLOCKS_OF_SETTINGS: [(&str, NginxBlock); 11] = [
    ("nginx_main_", NginxBlock::Main),
    ("nginx_events_", NginxBlock::Events),
    ("nginx_http_", NginxBlock::Http),
    ("nginx_upstream_", NginxBlock::Upstream),
    ("nginx_proxy_", NginxBlock::ProxyServer),
    ("nginx_location_", NginxBlock::ProxyLocation),
    ("nginx_admin_", NginxBlock::AdminServer),
    ("nginx_status_", NginxBlock::StatusServer),
    ("nginx_stream_", NginxBlock::Stream),
    ("nginx_supstream_", NginxBlock::Upstream),
    ("nginx_sproxy_", NginxBlock::Stream),
];

/// The block that each module in `kong/templates/` fills.
const BLOCKS_OF_MODULES: [(&str, NginxBlock); 7] = [
    ("nginx.lua", NginxBlock::Main),
    ("nginx_inject.lua", NginxBlock::Main),
    ("nginx_kong.lua", NginxBlock::Http),
    ("nginx_kong_inject.lua", NginxBlock::Http),
    ("nginx_kong_gui_include.lua", NginxBlock::GuiServer),
    ("nginx_kong_stream.lua", NginxBlock::Stream),
    ("nginx_kong_stream_inject.lua", NginxBlock::Stream),
];

/// Variables whose names start with these words change what nginx or Kong does.
const RESERVED_VARIABLES: [&str; 10] = [
    "arg", "args", "cookie", "ctx", "http", "kong", "limit", "sent", "ssl", "upstream",
];

/// The block that a file in `kong/templates/` fills. `None` if it isn't a template for nginx.
pub fn block_of_module(path: &Path) -> Option<NginxBlock> {
    let mut modules = BLOCKS_OF_MODULES.into_iter();
    modules.find_map(|(name, block)| path.ends_with(name).then_some(block))
}

/// The directive that Kong makes of a setting, and its block.
fn directive_and_block(setting: &str) -> Option<(&str, NginxBlock)> {
    let mut prefixes = BLOCKS_OF_SETTINGS.into_iter();
    prefixes.find_map(|(prefix, block)| Some((setting.strip_prefix(prefix)?, block)))
}

/// Whether this setting is for a directive that Troop carries out, although it isn't in the table.
pub(crate) fn is_applied(settings: &Settings, setting: &str) -> bool {
    let Some((name, block)) = directive_and_block(setting) else {
        return false;
    };
    if name == "include" || matches!(setting, "nginx_proxy_set" | "nginx_location_set") {
        return true;
    }

    let Some(text) = settings.texts.get(setting) else {
        // A reload asks this before it gives the setting a value.
        return effects::replacing_setting(name, block).is_some()
            || block.depth().is_some() && headers::DIRECTIVES.contains(&name)
            || request_headers::sets_headers(name, block);
    };
    let found = effects::of_setting(name, text).unwrap_or_default();
    let mut directives = found.iter();
    directives.any(|directive| apply::is_in_effect(settings, directive, block))
}

/// Reads everything that the settings name. `modules` are the user's copies of Kong's templates.
pub(crate) fn read(settings: &Settings, modules: &[(PathBuf, NginxBlock)]) -> LossReport {
    let mut reader = Reader::read(settings, modules);
    reader.judge_directives();
    reader.into_report()
}

/// The user's directives in the settings, and in the files that these name.
fn find_directives(settings: &Settings) -> Vec<FoundDirective> {
    Reader::read(settings, &[]).found
}

/// Whether a variable belongs to nginx or Kong. Its name must be in lower case.
fn is_variable_of_kong(name: &str) -> bool {
    let first_word = name.split('_').next().unwrap_or_default();
    RESERVED_VARIABLES.contains(&first_word) || Variable::named(name).is_some()
}

/// Arguments as they can be written in a setting.
fn quoted(arguments: &[String]) -> String {
    let words = arguments.iter().map(|word| {
        let escaped = word.replace('\\', "\\\\").replace('"', "\\\"");
        format!("\"{escaped}\"")
    });
    words.collect::<Vec<_>>().join(" ")
}

#[derive(Clone, Copy)]
enum FileKind {
    Included,
    Template,
    /// A Lua module that returns a template.
    Module,
}

/// Where directives are written.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    Setting(String),
    File(String),
}

/// What surrounds a directive.
#[derive(Clone, Copy)]
struct Surroundings<'a> {
    origin: &'a Origin,
    template: Option<&'a Template>,
    block: NginxBlock,
    /// The line in which the block starts, or 0 at the top of a file.
    block_line: usize,
    /// The number of includes that led here.
    depth: usize,
}

impl Surroundings<'_> {
    /// Whether some requests or some installations don't get a directive in this place.
    fn is_conditional(self, directive: &Directive) -> bool {
        let is_in_branch =
            |template: &Template| template.is_conditional(directive.line, self.block_line);
        self.block == NginxBlock::InternalLocation || self.template.is_some_and(is_in_branch)
    }
}

/// A directive that isn't one of Kong's own, and is yet to be judged.
struct FoundDirective {
    directive: Directive,
    origin: Origin,
    block: NginxBlock,
    /// Whether Kong writes it just like this, and for all requests of its server.
    is_certain: bool,
}

impl FoundDirective {
    fn loss_name(&self) -> String {
        name_of_loss(&self.origin, &self.directive.name)
    }
}

/// The directives with one name that are lost in one file or setting.
struct LostDirectives {
    block: NginxBlock,
    lines: BTreeSet<usize>,
    advice: Option<String>,
}

struct Reader<'a> {
    settings: &'a Settings,
    report: LossReport,
    found: Vec<FoundDirective>,
    lost: BTreeMap<(Origin, String), LostDirectives>,
    /// The harmless directives of each file, as its warning lists them.
    ignored: BTreeMap<String, BTreeSet<String>>,
    files_read: usize,
}

impl<'a> Reader<'a> {
    fn read(settings: &'a Settings, modules: &[(PathBuf, NginxBlock)]) -> Self {
        let mut reader = Self {
            settings,
            report: LossReport::default(),
            found: Vec::new(),
            lost: BTreeMap::new(),
            ignored: BTreeMap::new(),
            files_read: 0,
        };

        for (prefix, block) in BLOCKS_OF_SETTINGS {
            for (name, text) in &settings.texts {
                if let Some(directive) = name.strip_prefix(prefix).filter(|_| !text.is_empty()) {
                    reader.read_setting(name, directive, text, block);
                }
            }
        }
        if let Some(path) = &settings.nginx_template {
            reader.read_template(path);
        }
        for (path, block) in modules {
            reader.read_file(path, FileKind::Module, *block, 0);
        }
        reader
    }

    fn read_setting(&mut self, name: &str, directive: &str, text: &str, block: NginxBlock) {
        // A known setting reads its own value. Only what follows after a `;` is in doubt.
        let is_known = TABLE.iter().any(|setting| setting.name == name)
            || IGNORED.iter().any(|setting| setting.name == name);
        if is_known && !text.contains(';') {
            return;
        }

        let mut found = match effects::of_setting(directive, text) {
            Ok(found) => found,
            Err(error) => {
                return self.report.losses.push(Loss {
                    name: loss_name("setting", name),
                    description: format!("{name}: cannot read its nginx directives: {error}"),
                });
            }
        };
        if is_known {
            found.retain(|other| !is_read_by_setting(directive, other));
        }

        let surroundings = Surroundings {
            origin: &Origin::Setting(name.to_owned()),
            template: None,
            block,
            block_line: 0,
            depth: 0,
        };
        self.read_directives(&found, surroundings);
    }

    fn read_template(&mut self, path: &Path) {
        if files::is_left_to_prepare(path, &self.settings.prefix) {
            let warning = format!("{} is missing, so it has no effect", path.display());
            return self.report.warnings.push(warning);
        }
        self.read_file(path, FileKind::Template, NginxBlock::Main, 0);
    }

    fn read_file(&mut self, path: &Path, kind: FileKind, block: NginxBlock, depth: usize) {
        let file = path.display().to_string();
        self.files_read += 1;
        let source = match files::read(path) {
            Ok(source) => source,
            Err(error) => return self.lose_file(&file, None, &error.to_string()),
        };

        let template = match kind {
            FileKind::Included => None,
            FileKind::Template => Some(Template::new(&source)),
            FileKind::Module => match Template::in_module(&source) {
                None => return self.lose_file(&file, None, "it does more than return a template"),
                template => template,
            },
        };
        let text = template.as_ref().map_or(&source, |template| &template.text);
        let found = match syntax::parse(text) {
            Ok(found) => found,
            Err(error) => return self.lose_file(&file, Some(error.line), error.problem),
        };

        let surroundings = Surroundings {
            origin: &Origin::File(file),
            template: template.as_ref(),
            block,
            block_line: 0,
            depth,
        };
        self.read_directives(&found, surroundings);
    }

    /// A file that can't be read may contain anything.
    fn lose_file(&mut self, file: &str, line: Option<usize>, problem: &str) {
        let line = line.map_or_else(String::new, |line| format!(":{line}"));
        self.report.losses.push(Loss {
            name: loss_name("nginx", file),
            description: format!(
                "{file}{line}: cannot read this nginx configuration: {problem}; without it, \
                 requests that it would reject get through"
            ),
        });
    }

    fn read_directives(&mut self, found: &[Directive], surroundings: Surroundings) {
        let block = surroundings.block;
        for directive in found {
            if surroundings.template.is_some() {
                if template::is_kongs_directive(directive, block) {
                    continue;
                }
                if let Some(inner) = template::kongs_block(directive, block) {
                    let inside = Surroundings {
                        block: inner,
                        block_line: directive.line,
                        ..surroundings
                    };
                    self.read_directives(directive.children(), inside);
                    continue;
                }
            }

            match directive.name.as_str() {
                "include" => self.include(directive, surroundings),
                "set" => self.set_variable(directive, surroundings),
                _ => self.keep_for_later(directive, surroundings),
            }
        }
    }

    fn include(&mut self, directive: &Directive, surroundings: Surroundings) {
        let (included, prefix) = (directive.argument(0), &self.settings.prefix);
        if files::belongs_to_kong(included, prefix) {
            return;
        }
        if template::is_filled_in(included) || directive.arguments.len() != 1 {
            return self.lose(directive, surroundings, Some("it needs one fixed path"));
        }

        let paths = match files::matching(included, prefix) {
            Ok(paths) => paths,
            Err(error) => return self.lose_file(included, None, &error.to_string()),
        };
        if paths.is_empty() {
            let warning = format!("no file matches {included}, which is included for nginx");
            self.report.warnings.push(warning);
        }

        for path in paths {
            if surroundings.depth == MAX_INCLUDE_DEPTH || self.files_read >= MAX_FILES {
                let limits = format!("the limits are {MAX_FILES} files, {MAX_INCLUDE_DEPTH} deep");
                return self.lose(directive, surroundings, Some(&limits));
            }
            let depth = surroundings.depth + 1;
            self.read_file(&path, FileKind::Included, surroundings.block, depth);
        }
    }

    /// Applies `set`, if Kong would give the variable the same value in every request.
    fn set_variable(&mut self, directive: &Directive, surroundings: Surroundings) {
        let block = surroundings.block;
        if block != NginxBlock::ProxyServer && !block.is_proxy_location() {
            // No plugin reads the variables of other servers.
            return self.ignore(directive, surroundings.origin, None);
        }

        let name = directive.argument(0).strip_prefix('$');
        let (Some(name), [_, value]) = (name, &directive.arguments[..]) else {
            return self.lose(
                directive,
                surroundings,
                Some("it needs a variable and a value"),
            );
        };
        let name = name.to_ascii_lowercase();

        if is_variable_of_kong(&name) {
            let advice = "the variable belongs to nginx or Kong";
            return self.lose(directive, surroundings, Some(advice));
        }

        let is_unchanged = self.report.variables.get(&name) == Some(value);
        if value.contains('$') || surroundings.is_conditional(directive) && !is_unchanged {
            let advice = "only a constant for all requests is applied";
            return self.lose(directive, surroundings, Some(advice));
        }
        self.report.variables.insert(name, value.clone());
    }

    /// Keeps a directive until all are read, as its effect can depend on the others.
    fn keep_for_later(&mut self, directive: &Directive, surroundings: Surroundings) {
        let is_filled_in = template::is_filled_in(&directive.arguments.concat());
        self.found.push(FoundDirective {
            directive: directive.clone(),
            origin: surroundings.origin.clone(),
            block: surroundings.block,
            is_certain: !is_filled_in && !surroundings.is_conditional(directive),
        });
    }

    /// Records each directive that isn't in effect: with a warning if omitting it lets nobody in
    /// and exposes nothing, and otherwise as a loss.
    fn judge_directives(&mut self) {
        let (settings, all) = (self.settings, std::mem::take(&mut self.found));
        let (inheritance, blocks) = (Inheritance::of(&all), BlockContext::of(settings, &all));

        for found in &all {
            let (directive, origin, block) = (&found.directive, &found.origin, found.block);
            if apply::is_in_effect(settings, directive, block) {
                continue;
            }

            let setting = effects::replacing_setting(&directive.name, block);
            let advice = setting.map(|setting| format!("give {} the same value", setting.name));
            if inheritance.is_overridden(settings, found) {
                self.ignore(directive, origin, Some("an inner block overrides it"));
            } else if !effects::is_harmless(directive, block) && !blocks.is_harmless(directive) {
                self.lose_in(directive, origin, block, advice.as_deref());
            } else if !template::is_filled_in(&directive.arguments.concat()) {
                self.ignore(directive, origin, advice.as_deref());
            }
        }
    }

    fn ignore(&mut self, directive: &Directive, origin: &Origin, advice: Option<&str>) {
        // Settings without an effect have warnings of their own.
        if let Origin::File(file) = origin {
            let listed = format!("{}{}", directive.name, in_parentheses(advice));
            self.ignored.entry(file.clone()).or_default().insert(listed);
        }
    }

    fn lose(&mut self, directive: &Directive, surroundings: Surroundings, advice: Option<&str>) {
        self.lose_in(directive, surroundings.origin, surroundings.block, advice);
    }

    fn lose_in(
        &mut self,
        directive: &Directive,
        origin: &Origin,
        block: NginxBlock,
        advice: Option<&str>,
    ) {
        let key = (origin.clone(), directive.name.clone());
        let lost = self.lost.entry(key).or_insert_with(|| LostDirectives {
            block,
            lines: BTreeSet::new(),
            advice: None,
        });
        lost.lines.insert(directive.line);
        lost.advice = lost.advice.take().or(advice.map(str::to_owned));
    }

    fn into_report(mut self) -> LossReport {
        for ((origin, directive), lost) in self.lost {
            self.report.losses.push(loss(&origin, &directive, lost));
        }

        for (file, names) in self.ignored {
            let names = Vec::from_iter(names).join(", ");
            let warning = format!("{file}: these nginx directives have no effect: {names}");
            self.report.warnings.push(warning);
        }
        self.report
    }
}

/// Whether Troop's setting for the directive `first` also reads this one when it follows a `;`.
fn is_read_by_setting(first: &str, directive: &Directive) -> bool {
    // Further dictionaries need no directive: `tokens 1m; counters 64k`.
    let is_dictionary = first == "lua_shared_dict"
        && directive
            .argument(0)
            .starts_with(|c: char| c.is_ascii_digit());

    directive.name == first
        || is_dictionary
        || directives::is_supported(first) && directives::is_supported(&directive.name)
}

/// Whether a directive is the one that a setting is named after, and not one that follows a `;`.
fn is_own_directive(setting: &str, directive: &str) -> bool {
    setting.ends_with(&format!("_{directive}"))
}

fn name_of_loss(origin: &Origin, directive: &str) -> String {
    match origin {
        Origin::Setting(name) if is_own_directive(name, directive) => loss_name("setting", name),
        Origin::Setting(name) => loss_name("setting", &format!("{name}:{directive}")),
        Origin::File(file) => loss_name("nginx", &format!("{file}:{directive}")),
    }
}

fn loss(origin: &Origin, directive: &str, lost: LostDirectives) -> Loss {
    let (place, meant) = match origin {
        Origin::Setting(name) => {
            let meant = similar_setting(name).filter(|_| is_own_directive(name, directive));
            (name.clone(), meant)
        }
        Origin::File(file) => (format!("{file}:{}", list_lines(&lost.lines)), None),
    };

    let meant = meant.map(|meant| format!("did you mean {meant}?"));
    let advice = in_parentheses(lost.advice.or(meant).as_deref());
    let consequence = effects::consequence(directive, lost.block);
    Loss {
        name: name_of_loss(origin, directive),
        description: format!(
            "{place}: cannot apply the nginx directive {directive}{advice}; without it, \
             {consequence}"
        ),
    }
}

fn list_lines(lines: &BTreeSet<usize>) -> String {
    let named = lines.iter().take(MAX_NAMED_LINES).map(usize::to_string);
    let mut list = named.collect::<Vec<_>>().join(",");
    if lines.len() > MAX_NAMED_LINES {
        list += &format!(" and {} more", lines.len() - MAX_NAMED_LINES);
    }
    list
}

fn in_parentheses(advice: Option<&str>) -> String {
    advice.map_or_else(String::new, |advice| format!(" ({advice})"))
}

#[cfg(test)]
mod tests;
