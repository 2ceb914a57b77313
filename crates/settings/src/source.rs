//! Reads settings from a file, the environment, reloads and the command line. Later sources have
//! precedence.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::PathBuf;

use troop_base::text_file;
use troop_catalog::vault::{Vaults, is_reference, remote_kind};

use crate::environment::{is_setting, secret_settings, setting_in_file};
use crate::value::Role;
use crate::vaults::{FetchSecrets, failure, login_variables, references};
use crate::{IGNORED, SettingsError, TABLE, similar_setting};

/// Settings by name, such as those given on the command line.
pub type Overrides = BTreeMap<String, String>;

/// Where settings are read from.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The file given with `-c`. It must exist.
    pub file: Option<PathBuf>,
    /// Files to try without `-c`. They do not need to exist.
    pub default_files: Vec<PathBuf>,
    /// A file that replaces default values, as in the container image. It does not need to exist.
    /// Its settings do not count as the user's choice.
    pub defaults: Option<PathBuf>,
    /// Environment variables.
    pub environment: BTreeMap<String, String>,
    /// Settings changed by reloads since the node's start.
    pub reloaded: Overrides,
    pub overrides: Overrides,
    /// Without it, references to vaults on other servers stay as they are: for commands that need
    /// no secrets.
    pub fetch_secrets: Option<FetchSecrets>,
}

/// Values by canonical name, and the names that were set.
#[derive(Clone)]
pub struct RawSettings {
    pub values: BTreeMap<String, String>,
    pub explicit: BTreeSet<String>,
    /// The file cannot be read, so the prefix in it is unknown.
    hides_prefix: bool,
    /// The file cannot be read at all.
    pub lacks_file: bool,
}

impl Sources {
    /// The sources of this process: `-c` or else the default files; its environment; `overrides`.
    pub fn of_process(file: Option<PathBuf>, overrides: Overrides) -> Self {
        Self {
            file,
            default_files: [
                "/etc/troop/troop.conf",
                "/etc/troop.conf",
                "/etc/kong/kong.conf",
                "/etc/kong.conf",
            ]
            .map(PathBuf::from)
            .into(),
            defaults: Some("/usr/share/troop/defaults.conf".into()),
            environment: std::env::vars_os()
                .filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)))
                .collect(),
            reloaded: Overrides::new(),
            overrides,
            fetch_secrets: None,
        }
    }

    /// Only the settings from the environment, without the prefix.
    pub fn in_environment(&self) -> Result<Overrides, SettingsError> {
        let mut errors = Vec::new();
        let mut texts = Self {
            environment: self.environment.clone(),
            ..Self::default()
        }
        .unresolved(&mut errors);
        self.resolve_references(&mut texts, &mut errors);
        texts.values.remove("prefix");
        if errors.is_empty() {
            Ok(texts.values)
        } else {
            Err(SettingsError(errors))
        }
    }

    /// Settings whose value in the file is overridden, and by what.
    pub fn overridden(&self) -> Vec<(String, &'static str)> {
        let mut file = self.read_file(&mut Vec::new());
        // a reference stands for a value that the file doesn't have
        file.values.retain(|name, value| {
            !self.overrides.contains_key(name) && references(value).is_empty()
        });
        let effective = self.texts(&mut Vec::new()).values;
        let mut overridden = Vec::new();
        for (name, value) in file.values {
            if effective.get(&name) != Some(&value) {
                let by = match self.reloaded.contains_key(&name) {
                    true => "the environment of an earlier reload",
                    false => "the environment of the gateway",
                };
                overridden.push((name, by));
            }
        }
        overridden
    }

    /// The settings file that is used.
    pub fn chosen_file(&self) -> Option<&PathBuf> {
        self.file
            .as_ref()
            .or_else(|| self.default_files.iter().find(|path| path.is_file()))
    }

    pub(super) fn texts(&self, errors: &mut Vec<String>) -> RawSettings {
        let mut texts = self.unresolved(errors);
        self.resolve_references(&mut texts, errors);
        texts
    }

    /// The texts with references instead of their values.
    fn unresolved(&self, errors: &mut Vec<String>) -> RawSettings {
        let mut texts = self.read_file(errors);
        let defaults = self.defaults.as_ref();
        let defaults = defaults.and_then(|path| std::fs::read_to_string(path).ok());
        for (name, value) in parse_file(&defaults.unwrap_or_default()).0 {
            texts.values.entry(name).or_insert(value);
        }
        self.variables()
            .for_each(|(name, value)| texts.put(&name, value.trim().to_owned()));
        self.read_named_files(&mut texts, errors);
        for (name, value) in self.reloaded.iter().chain(&self.overrides) {
            texts.put(name, value.trim().to_owned());
        }
        texts
    }

    /// The variables that secret settings refer to, or that give access to their vaults.
    pub(super) fn referenced_variables(&self) -> HashSet<String> {
        let found = RefCell::new(HashSet::new());
        let values = self.unresolved(&mut Vec::new()).values;
        let azure = values.get("vault_azure_credentials_prefix");
        for text in secret_settings().filter_map(|name| values.get(name)) {
            for reference in references(text) {
                let login = login_variables(&reference, azure.map_or("AZURE", String::as_str));
                found.borrow_mut().extend(login);
                // only the name matters
                let _ = Vaults::with_env_prefix(&self.env_prefix(), &|variable| {
                    found.borrow_mut().insert(variable.to_owned());
                    None
                })
                .resolve(&reference);
            }
        }
        found.into_inner()
    }

    /// The settings file, and the files with values that it or variables name.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let mut files: Vec<PathBuf> = self.chosen_file().cloned().into_iter().collect();

        let text = files.first().and_then(|path| text_file::read(path).ok());
        let lines = parse_file(&text.unwrap_or_default()).0.into_iter();
        let with_path = lines.filter(|(name, _)| setting_in_file(name).is_some());
        files.extend(with_path.map(|(_, path)| PathBuf::from(path)));

        let of_variables = self.named_files().into_iter();
        files.extend(of_variables.map(|(.., path)| PathBuf::from(path)));
        files
    }

    /// The texts in the file alone, without references to variables that are not set.
    pub(super) fn file_texts(&self) -> RawSettings {
        let mut texts = self.read_file(&mut Vec::new());
        self.resolve_references(&mut texts, &mut Vec::new());
        texts.values.retain(|_, text| references(text).is_empty());
        texts
    }

    /// Names of the settings that have a variable.
    pub(super) fn set_by_environment(&self) -> BTreeSet<String> {
        let values = self
            .variables()
            .map(|(name, _)| canonical(&name).to_owned());
        let files = self.named_files().into_iter().map(|(name, ..)| name);
        values.chain(files).collect()
    }

    /// Settings in the environment; later ones win.
    fn variables(&self) -> impl Iterator<Item = (String, &String)> {
        ["KONG_", "TROOP_"].into_iter().flat_map(move |prefix| {
            self.environment
                .iter()
                .filter(|(name, value)| is_setting(name, value))
                .filter_map(move |(name, value)| {
                    Some((name.strip_prefix(prefix)?.to_ascii_lowercase(), value))
                })
                .filter(|(name, _)| setting_in_file(name).is_none())
        })
    }

    /// Settings whose value is in a file that a variable names: the setting, the variable and the
    /// file's path.
    fn named_files(&self) -> Vec<(String, &str, &str)> {
        let mut files = Vec::new();
        for prefix in ["KONG_", "TROOP_"] {
            for (variable, path) in self.environment.iter().filter(|(_, path)| !path.is_empty()) {
                let Some(name) = variable.strip_prefix(prefix).map(str::to_ascii_lowercase) else {
                    continue;
                };
                if let Some(setting) = setting_in_file(&name) {
                    files.push((
                        canonical(setting).to_owned(),
                        variable.as_str(),
                        path.trim(),
                    ));
                }
            }
        }
        files
    }

    fn read_named_files(&self, texts: &mut RawSettings, errors: &mut Vec<String>) {
        for (setting, variable, path) in self.named_files() {
            let mut values = self
                .variables_with("KONG_")
                .chain(self.variables_with("TROOP_"));
            if let Some((_, other, _)) = values.find(|(name, ..)| *name == setting) {
                errors.push(format!("{other} and {variable} are both set: remove one"));
                continue;
            }
            if let Err(error) = texts.put_from_file(&setting, path) {
                errors.push(format!("{variable}: {error}"));
            }
        }
    }

    fn read_file(&self, errors: &mut Vec<String>) -> RawSettings {
        let mut texts = RawSettings {
            values: BTreeMap::new(),
            explicit: BTreeSet::new(),
            hides_prefix: false,
            lacks_file: false,
        };
        if let Some(path) = self.chosen_file() {
            match text_file::read(path) {
                Ok(text) => {
                    let (pairs, problems) = parse_file(&text);
                    texts.put_lines(pairs, errors);
                    texts.hides_prefix = problems
                        .iter()
                        .any(|problem| problem.setting == Some("prefix"));
                    let about_settings = problems.iter().filter(|line| line.setting.is_some());
                    errors.extend(about_settings.map(|problem| {
                        format!("{}:{}: {}", path.display(), problem.line, problem.text)
                    }));
                }
                Err(error) => {
                    texts.hides_prefix = true;
                    texts.lacks_file = true;
                    errors.push(match error.kind() {
                        std::io::ErrorKind::NotFound => format!(
                            "no file at: {}; correct the path, or create this settings file",
                            path.display()
                        ),
                        _ => format!("could not read {}: {error}", path.display()),
                    });
                }
            }
        }
        texts
    }

    /// A warning about the lines of the file that name no setting, which Kong skips too. A line
    /// such as `admin_listen: off` is an error instead, as skipping it could expose the node.
    pub(super) fn skipped_lines(&self) -> Option<String> {
        let path = self.chosen_file()?;
        let (_, mut lines) = parse_file(&text_file::read(path).ok()?);
        lines.retain(|line| line.setting.is_none());

        let InvalidLine { line, text, .. } = lines.first()?;
        let others = match lines.len() - 1 {
            0 => String::new(),
            count => format!(" (and {count} more)"),
        };
        let path = path.display();
        Some(format!("{path}:{line}{others} has no effect: {text}"))
    }

    /// Settings that the file contains more than once, with different values.
    pub(super) fn repeated_settings(&self) -> BTreeSet<String> {
        let text = self
            .chosen_file()
            .and_then(|path| text_file::read(path).ok());
        let mut values = BTreeMap::new();
        let mut repeated = BTreeSet::new();
        for (name, value) in parse_file(&text.unwrap_or_default()).0 {
            let name = canonical(&name).to_owned();
            if values
                .insert(name.clone(), value.clone())
                .is_some_and(|before| before != value)
            {
                repeated.insert(name);
            }
        }
        repeated
    }

    /// `KONG_*` variables that have no effect, because the `TROOP_*` variable beside them has
    /// another value.
    pub(super) fn hidden_variables(&self) -> Vec<(&str, &str)> {
        let wins: BTreeMap<_, _> = self
            .variables_with("TROOP_")
            .map(|(name, variable, value)| (name, (variable, value)))
            .collect();
        let mut overridden = Vec::new();
        for (name, variable, value) in self.variables_with("KONG_") {
            if let Some((other, _)) = wins.get(&name).filter(|(_, other)| *other != value) {
                overridden.push((variable, *other));
            }
        }
        overridden
    }

    /// The variables with this prefix: the setting, the variable and its value.
    fn variables_with(&self, prefix: &'static str) -> impl Iterator<Item = (String, &str, &str)> {
        self.environment
            .iter()
            .filter_map(move |(variable, value)| {
                let name = variable.strip_prefix(prefix)?.to_ascii_lowercase();
                Some((canonical(&name).to_owned(), variable.as_str(), value.trim()))
            })
    }

    /// The setting `vault_env_prefix`, on which references in the others depend.
    fn env_prefix(&self) -> String {
        let mut values = self.unresolved(&mut Vec::new()).values;
        values.remove("vault_env_prefix").unwrap_or_default()
    }

    /// Resolves `{vault://env/...}` references.
    fn resolve_references(&self, texts: &mut RawSettings, errors: &mut Vec<String>) {
        let environment = |variable: &str| self.environment.get(variable).cloned();
        for (name, text) in &mut texts.values {
            let found = references(text);
            for reference in found.iter().filter(|found| remote_kind(found).is_none()) {
                let prefix = self.env_prefix();
                let resolved = Vaults::with_env_prefix(&prefix, &environment).resolve(reference);
                match resolved {
                    Ok(value) => *text = text.replace(reference.as_str(), &value),
                    Err(error) => errors.push(failure(name, reference, &error)),
                }
            }
        }
    }
}

impl RawSettings {
    /// An empty value means: not set, not even by default.
    fn put(&mut self, name: &str, value: String) {
        let name = canonical(name);
        self.explicit.insert(name.to_owned());
        let value = if value == "NONE" {
            String::new()
        } else {
            value
        };
        self.values.insert(name.to_owned(), value);
    }

    /// Sets what the lines of a settings file say. As in the environment, `NAME_file` has the path
    /// of a file with the value of `NAME`.
    fn put_lines(&mut self, lines: Vec<(String, String)>, errors: &mut Vec<String>) {
        let (paths, values): (Vec<_>, Vec<_>) = lines
            .into_iter()
            .partition(|(name, _)| setting_in_file(name).is_some());
        for (name, value) in values {
            self.put(&name, value);
        }

        let with_value = self.explicit.clone();
        for (name, path) in paths.iter().filter(|(_, path)| !path.is_empty()) {
            let setting = canonical(setting_in_file(name).unwrap_or(name));
            if with_value.contains(setting) {
                errors.push(format!("{setting} and {name} are both set: remove one"));
            } else if let Err(error) = self.put_from_file(setting, path) {
                errors.push(format!("{name}: {error}"));
            }
        }
    }

    /// Sets a setting to the content of a file.
    fn put_from_file(&mut self, setting: &str, path: &str) -> Result<(), String> {
        let text =
            text_file::read(path).map_err(|error| format!("could not read {path}: {error}"))?;

        // An empty password is none, so the Admin API would need no token.
        if setting == "password" && text.trim().is_empty() {
            return Err(format!("{path} is empty"));
        }
        self.put(setting, text.trim().to_owned());
        Ok(())
    }

    /// Selects PostgreSQL if only its settings say so. It is Kong's default, so that settings for
    /// Kong often don't name it. A data plane has no database.
    pub(super) fn infer_database(&mut self) {
        let is_set = |name: &str| self.values.get(name).is_some_and(|text| !text.is_empty());
        if is_set("database") {
            return;
        }

        let role = self.values.get("role").map(String::as_str);
        let mut names = TABLE.iter().map(|setting| setting.name);
        if role == Some(Role::DataPlane.as_str()) {
            self.values.insert("database".into(), "off".into());
        } else if names.any(|name| name.starts_with("pg_") && is_set(name)) {
            self.values.insert("database".into(), "postgres".into());
        }
    }

    /// Why it is not known which prefix is meant, where it is not.
    pub(super) fn prefix_warning(&self) -> Option<String> {
        let advice = "cannot determine the prefix: set it with -p";
        if let Some(prefix) = self.values.get("prefix") {
            return is_reference(prefix).then(|| advice.to_owned());
        }
        let misspelled = self.explicit.iter().find(|name| {
            !TABLE.iter().any(|setting| setting.name == **name)
                && !is_directive(name)
                && similar_setting(name) == Some("prefix")
        });
        match misspelled {
            Some(name) => Some(format!(
                "there is no setting {name}; did you mean prefix? {advice}"
            )),
            None => self.hides_prefix.then(|| advice.to_owned()),
        }
    }
}

/// The name under which the table has a setting.
fn canonical(name: &str) -> &str {
    TABLE
        .iter()
        .find(|s| s.aliases.contains(&name))
        .map_or(name, |s| s.name)
}

/// The nginx directive that a setting is for: `gzip` for `nginx_http_gzip`.
pub fn directive(name: &str) -> Option<&str> {
    let (block, directive) = name.strip_prefix("nginx_")?.split_once('_')?;
    let blocks = [
        "main", "events", "http", "upstream", "proxy", "location", "admin", "status",
    ];
    blocks.contains(&block).then_some(directive)
}

/// Whether a name is that of a directive for nginx, or of anything else that Kong lets through.
pub fn is_directive(name: &str) -> bool {
    name.starts_with("nginx_") || IGNORED.iter().any(|i| i.name == name)
}

/// A line that sets nothing.
#[derive(Debug, PartialEq, Eq)]
pub struct InvalidLine {
    pub line: usize,
    /// The setting that it seems to be about.
    pub setting: Option<&'static str>,
    pub text: String,
}

/// What a file says, and the lines that say nothing.
pub type ParsedFile = (Vec<(String, String)>, Vec<InvalidLine>);

/// Reads `name = value` lines as Kong does: `#` starts a comment and `\#` is the character, `;`
/// starts a comment at the beginning of a line, a `\` at the end continues the line, and what is
/// neither letter nor digit in a name is `_`. Every other line is a problem, which comes with its
/// number. Problems do not repeat the line: it may hold a secret.
pub fn parse_file(text: &str) -> ParsedFile {
    let (mut pairs, mut problems) = (Vec::new(), Vec::new());
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let mut lines = text.split(['\n', '\r']).enumerate();
    while let Some((at, line)) = lines.next() {
        let mut whole = content(line);
        while let Some(begun) = whole.strip_suffix('\\') {
            let Some((_, next)) = lines.next() else {
                whole = begun.to_owned();
                break;
            };
            whole = format!("{begun}{}", content(next));
        }
        if whole.is_empty() {
            continue;
        }
        match whole.split_once('=') {
            Some((name, value)) if is_name(name) => {
                pairs.push((normal_name(name), value.trim().to_owned()));
            }
            _ => problems.push(invalid_line(at + 1, &whole)),
        }
    }
    (pairs, problems)
}

/// Whether the text before a `=` is a name. After a `:`, the `=` is part of a value.
fn is_name(text: &str) -> bool {
    !text.trim().is_empty() && !text.contains(':')
}

/// What is neither letter nor digit in a name is `_`.
fn normal_name(name: &str) -> String {
    let name = name.trim().to_ascii_lowercase();
    name.replace(|c: char| !c.is_ascii_alphanumeric(), "_")
}

/// The setting that a line without `=` was meant to set, in any spelling that files or variables
/// allow.
fn meant_setting(content: &str) -> Option<&'static str> {
    // These start lists of a declarative file, which some set-ups also pass as the settings.
    if matches!(content, "plugins:" | "vaults:") {
        return None;
    }

    let first = content
        .split(|c: char| c == ':' || c.is_whitespace())
        .next();
    let first = normal_name(first?);
    let first = (first.strip_prefix("kong_").or(first.strip_prefix("troop_"))).unwrap_or(&first);
    let first = setting_in_file(first).unwrap_or(first);
    let mut names = TABLE
        .iter()
        .flat_map(|setting| setting.aliases.iter().copied().chain([setting.name]))
        .chain(IGNORED.iter().map(|setting| setting.name));
    let known = names.find(|name| *name == first);
    known.or(directive(first).map(|_| "nginx_BLOCK_DIRECTIVE"))
}

/// What is wrong with a line that sets nothing.
fn invalid_line(line: usize, content: &str) -> InvalidLine {
    let setting = meant_setting(content);
    let text = match setting {
        _ if content.starts_with('[') => {
            "sections are not supported: only `name = value` lines".to_owned()
        }
        _ if content.starts_with("```") => {
            "remove the Markdown fence (```) around the text".to_owned()
        }
        Some(name) => format!("there is no `=`: write `{name} = VALUE`"),
        None => "expected `name = value`".to_owned(),
    };
    InvalidLine {
        line,
        setting,
        text,
    }
}

/// A line without its comment and the space around.
fn content(line: &str) -> String {
    if line.trim_start().starts_with(';') {
        String::new()
    } else {
        without_comment(line).trim().to_owned()
    }
}

fn without_comment(line: &str) -> String {
    let mut kept = String::with_capacity(line.len());
    let mut chars = line.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '\\' if chars.peek() == Some(&'#') => {
                chars.next();
                kept.push('#');
            }
            '#' => break,
            c => kept.push(c),
        }
    }
    kept
}
