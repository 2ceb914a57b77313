//! Documents that are generated from the code: the pages of plugins, entities, commands and
//! settings, and the configuration file. `UPDATE_GOLDEN=1` updates them.

mod commands;
mod entities;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use schema::{Field, FieldKind, RecordSchema, Rule, Value};
use support::root;
use troop::plugin::{Descriptor, Phases};
use troop_model::reserved_tags;
use troop_plugin::registry::{MISSING_ENTERPRISE, PLUGINS, similar};
use troop_settings::{IGNORED, Settings, Sources, TABLE};

use crate::tidy::files::plugin_file;

/// Compares files with these texts, or updates them.
#[track_caller]
fn compare(wanted: &BTreeMap<PathBuf, String>) {
    let mut differing = Vec::new();
    for (path, text) in wanted {
        let path = root().join(path);
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::create_dir_all(path.parent().expect("a folder of the project"))
                .expect("the project can be written");
            std::fs::write(&path, text).expect("the project can be written");
        } else if std::fs::read_to_string(&path).unwrap_or_default() != *text {
            differing.push(path);
        }
    }
    assert!(
        differing.is_empty(),
        "outdated, run again with UPDATE_GOLDEN=1: {differing:?}"
    );
}

#[test]
fn plugin_pages_are_up_to_date() {
    let (mut plugins, mut records) = (Vec::from_iter(PLUGINS.iter()), Records::default());
    // Records are described where most readers look for them.
    plugins.sort_by_key(|plugin| (!BASIC_PLUGINS.contains(&plugin.name), plugin.name));

    let mut pages = BTreeMap::new();
    for plugin in plugins {
        let path = Path::new("docs/plugins").join(format!("{}.md", plugin.name));
        pages.insert(path, page(plugin, &mut records));
    }
    pages.insert("docs/plugins/README.md".into(), index());
    compare(&pages);
    for entry in std::fs::read_dir(root().join("docs/plugins"))
        .expect("the pages")
        .flatten()
    {
        let path = Path::new("docs/plugins").join(entry.file_name());
        assert!(
            pages.contains_key(&path),
            "there is no plugin for {}",
            path.display()
        );
    }
}

fn index() -> String {
    let mut out = String::from(
        "# Plugins\n\nEach of Kong's plugins is either in this table or among the \
            [missing plugins](#missing-plugins). Plugins with a higher priority run first.\n\n\
            | Plugin | Priority | Description |\n|---|---|---|\n",
    );
    let mut plugins: Vec<&Descriptor> = PLUGINS.iter().collect();
    plugins.sort_by(|a, b| b.priority.cmp(&a.priority).then(a.name.cmp(b.name)));
    for plugin in plugins {
        let text = documentation(plugin.name);
        let first = text.split("\n\n").next().unwrap_or_default();
        let does = first.replace('\n', " ");
        writeln!(
            out,
            "| [{name}]({name}.md) | {} | {does} |",
            plugin.priority,
            name = plugin.name
        )
        .expect("a string");
    }
    out + &missing_plugins()
}

/// The section about Kong's plugins that Troop doesn't have.
fn missing_plugins() -> String {
    let mut out = String::from(
        "\n## Missing plugins\n\nTroop doesn't have these plugins of Kong Enterprise. \
            To load a file that \
            uses them, [skip them](../reference/files.md#missing-plugins). Alternatives do \
            a similar job, but have other options.\n\n| Plugin | Alternative |\n|---|---|\n",
    );
    for name in MISSING_ENTERPRISE {
        let exists = PLUGINS.iter().any(|plugin| plugin.name == *name);
        assert!(!exists, "{name} is no longer missing");
        let link = similar(name).map(|other| format!("[{other}]({other}.md)"));
        let link = link.unwrap_or_default();
        writeln!(out, "| `{name}` | {link} |").expect("a string");
    }
    out
}

/// The page of a plugin: its documentation, and its configuration.
fn page(plugin: &Descriptor, records: &mut Records) -> String {
    let mut out = format!(
        "# {}\n\n{}\n",
        plugin.name,
        documentation(plugin.name).replace("\n# ", "\n## ")
    );
    let phases = [
        (Phases::CERTIFICATE, "certificate"),
        (Phases::REWRITE, "rewrite"),
        (Phases::ACCESS, "access"),
        (Phases::RESPONSE, "response"),
        (Phases::HEADER_FILTER, "header_filter"),
        (Phases::BODY_FILTER, "body_filter"),
        (Phases::LOG, "log"),
    ];
    let phases: Vec<&str> = phases
        .iter()
        .filter(|(phase, _)| plugin.phases.has(*phase))
        .map(|(_, name)| *name)
        .collect();
    write!(
        out,
        "\n## Execution\nPriority: {}. Phases: {}. Protocols: {}.\n\n## Configuration\n",
        plugin.priority,
        phases.join(", "),
        plugin.protocols.join(", ")
    )
    .expect("a string");
    let (mut rows, mut unused) = (Vec::new(), Vec::new());
    fields((plugin.config)(), "", &Value::Null, &mut rows, &mut unused);
    let rows = records.without_repeated(plugin.name, &rows);
    if rows.is_empty() {
        out.push_str("This plugin has no options.\n");
    } else {
        out.push_str("| Field | Type | Default | Description |\n|---|---|---|---|\n");
        rows.iter().for_each(|row| out.push_str(row));
    }
    for meaning in UNUSED {
        let names = unused.iter().filter(|(_, why)| why == meaning);
        let names: Vec<String> = names.map(|(name, _)| format!("`{name}`")).collect();
        if !names.is_empty() {
            let title = meaning.trim_end_matches('.');
            writeln!(out, "\n{title}: {}.", names.join(", ")).expect("a string");
        }
    }
    out
}

const BASIC_PLUGINS: [&str; 4] = [
    "ai-proxy",
    "http-log",
    "rate-limiting",
    "rate-limiting-advanced",
];

/// The rows of the records that pages have described, each with its plugin and name.
#[derive(Default)]
struct Records(BTreeMap<Vec<String>, (String, String)>);

impl Records {
    /// A shorter record is quicker to read than a link.
    const MIN_FIELDS: usize = 6;

    /// Replaces the rows of each record that an earlier page has too by a link to that page.
    fn without_repeated(&mut self, plugin: &str, mut rows: &[String]) -> Vec<String> {
        let (mut kept, mut described) = (Vec::new(), Vec::new());
        'rows: while let Some(first) = rows.first() {
            let field = first.split('`').nth(1).expect("the name of a field");
            for (end, _) in field.match_indices('.') {
                let name = &field[..end];
                if described.contains(&name) {
                    continue;
                }
                let start = format!("| `{name}.");
                let own = rows.iter().map_while(|row| row.strip_prefix(&start));
                let own: Vec<String> = own.map(str::to_owned).collect();

                if let Some((page, other)) = self.0.get(&own).filter(|(page, _)| page != plugin) {
                    let link = format!("[{page}]({page}.md#configuration)");
                    kept.push(format!(
                        "| `{name}.*` | | | Like `{other}.*` of {link}. |\n"
                    ));
                    rows = &rows[own.len()..];
                    continue 'rows;
                }
                if own.len() >= Self::MIN_FIELDS {
                    (self.0.entry(own)).or_insert((plugin.to_owned(), name.to_owned()));
                }
                described.push(name);
            }
            kept.push(first.clone());
            rows = &rows[1..];
        }
        kept
    }
}

/// Fields without more to say are listed below the table.
const UNUSED: [&str; 2] = ["Not supported.", "Without effect."];

/// The doc comment of a plugin's file.
fn documentation(name: &str) -> String {
    let text = std::fs::read_to_string(root().join(plugin_file(name))).expect("a text");
    let lines = text
        .lines()
        .map_while(|line| line.strip_prefix("//!"))
        .map(|line| line.strip_prefix(' ').unwrap_or(line));
    let text = lines.collect::<Vec<_>>().join("\n");
    assert!(!text.is_empty(), "{name} has no documentation");
    text
}

/// `defaults` are those of the record itself, which replace the defaults of its fields. `unused`
/// are the names of fields, and which of [`UNUSED`] they are.
fn fields(
    record: &RecordSchema,
    prefix: &str,
    defaults: &Value,
    rows: &mut Vec<String>,
    unused: &mut Vec<(String, String)>,
) {
    for field in &record.fields {
        let name = format!("{prefix}{}", field.name);
        let own = defaults.get(field.name).or(field.default.as_ref());
        let default = match own {
            // the plugin's documentation describes them
            Some(Value::Array(list)) if list.iter().any(Value::is_object) => "see above".to_owned(),
            Some(value) => format!("`{value}`"),
            None if field.auto => "generated".to_owned(),
            None if field.required && !matches!(field.kind, FieldKind::Record(_)) => {
                "required".to_owned()
            }
            None => String::new(),
        };
        let meaning = field.doc.trim().replace('\n', " ").replace('|', "\\|");
        if UNUSED.contains(&meaning.as_str()) {
            unused.push((name, meaning));
            continue;
        }
        // The fields of a record say what it is.
        if !(matches!(field.kind, FieldKind::Record(_)) && meaning.is_empty()) {
            rows.push(format!(
                "| `{name}` | {} | {} | {meaning} |\n",
                kind(field),
                default.replace('|', "\\|")
            ));
        }
        // its options don't matter either
        let is_unused = UNUSED
            .iter()
            .any(|text| meaning.starts_with(text.trim_end_matches('.')));
        if let FieldKind::Record(inner) = &field.kind
            && !is_unused
        {
            let defaults = own.unwrap_or(&Value::Null);
            fields(inner, &format!("{name}."), defaults, rows, unused);
        }
    }
}

fn kind(field: &Field) -> String {
    let words = field.rules.iter().find_map(|rule| match rule {
        Rule::OneOf(words) => Some(
            words
                .iter()
                .map(|w| w.to_string().replace('"', "`"))
                .collect::<Vec<_>>()
                .join(", "),
        ),
        Rule::Between(low, high) => {
            Some(format!("{} between {low} and {high}", plain(&field.kind)))
        }
        _ => None,
    });
    match (&field.kind, words) {
        (_, Some(words)) => words,
        (FieldKind::Array(of), _) => format!("list of {}", kind(of)),
        (FieldKind::Set(of), _) => format!("set of {}", kind(of)),
        (FieldKind::Map { values, .. }, _) => format!("map to {}", kind(values)),
        (kind, None) => plain(kind).to_owned(),
    }
}

fn plain(kind: &FieldKind) -> &'static str {
    match kind {
        FieldKind::String => "string",
        FieldKind::Integer => "integer",
        FieldKind::Number => "number",
        FieldKind::Boolean => "boolean",
        FieldKind::Any => "any",
        FieldKind::Array(_) | FieldKind::Set(_) => "list",
        FieldKind::Map { .. } => "map",
        FieldKind::Record(_) | FieldKind::Subschema => "record",
        FieldKind::Foreign { .. } => "reference",
    }
}

#[test]
fn every_metric_is_documented() {
    let page = std::fs::read_to_string(root().join("docs/reference/metrics.md")).expect("the page");
    let shown = std::fs::read_to_string(root().join("tests/golden/metrics.txt"))
        .expect("what a node shows");
    let families = shown
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter(|(name, _)| !name.contains('{'));
    for (name, rest) in families {
        let kind = rest.split(' ').next().unwrap_or_default();
        assert!(
            page.contains(&format!("| `{name}` | {kind} |")),
            "{name} is not in docs/reference/metrics.md"
        );
    }
}

/// The sections of both documents about settings, by the first setting of each.
const SECTIONS: &[(&str, &str)] = &[
    ("prefix", "General"),
    ("proxy_listen", "Listeners"),
    ("ssl_cert", "TLS"),
    ("headers", "Headers"),
    ("ambiguous_paths", "Paths"),
    ("error_default_type", "Error responses"),
    ("nginx_proxy_gzip", "Compression, added headers and retries"),
    ("nginx_proxy_client_body_temp_path", "Temporary files"),
    ("nginx_worker_processes", "Connections and limits"),
    ("database", "Configuration"),
    ("cluster", "Cluster"),
    ("cluster_follow", "Followers and hybrid mode"),
    ("ingress_controller", "Kubernetes"),
    ("dns_resolver", "DNS"),
    ("passive_recovery_interval", "Load balancing"),
    ("tracing_instrumentations", "Tracing"),
];

/// The title of the section that starts with this setting.
fn section(name: &str) -> Option<&'static str> {
    SECTIONS
        .iter()
        .find(|(first, _)| *first == name)
        .map(|(_, title)| *title)
}

#[test]
fn the_configuration_file_is_up_to_date() {
    let mut out = String::from(
        "# All settings with their defaults. Copy this file to /etc/troop/troop.conf, or start\n\
         # Troop with `troop start -c FILE`. You can also use environment variables, such as\n\
         # TROOP_LOG_LEVEL for log_level. See docs/reference/settings.md.\n",
    );
    for setting in TABLE {
        if let Some(title) = section(setting.name) {
            write!(out, "\n# ===== {title} =====\n").expect("a string");
        }
        out.push('\n');
        for line in setting.doc.lines() {
            writeln!(out, "# {}", line.trim()).expect("a string");
        }
        writeln!(out, "# Type: {}.", setting.kind.describe()).expect("a string");
        if !setting.aliases.is_empty() {
            writeln!(out, "# Alternative name: {}.", setting.aliases.join(", ")).expect("a string");
        }
        if setting.unused {
            out.push_str("# Has no effect yet.\n");
        }
        out.push_str(format!("#{} = {}", setting.name, setting.default).trim_end());
        out.push('\n');
    }
    out.push_str("\n# Troop accepts these Kong settings but doesn't use them:\n");
    let mut why: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    IGNORED
        .iter()
        .for_each(|i| why.entry(i.why).or_default().push(i.name));
    for (why, names) in why {
        writeln!(out, "# - {why}:").expect("a string");
        for names in names.chunks(4) {
            writeln!(out, "#   {}", names.join(", ")).expect("a string");
        }
    }
    compare(&BTreeMap::from([(PathBuf::from("config/troop.conf"), out)]));
}

#[test]
fn the_settings_page_is_up_to_date() {
    let mut out = String::from(SETTINGS);
    for setting in TABLE.iter().filter(|s| !s.unused) {
        if let Some(title) = section(setting.name) {
            write!(out, "\n### {title}\n\n{SETTINGS_TABLE}").expect("a string");
        }
        let meaning = setting
            .doc
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .replace('|', "\\|");
        let also = setting.aliases.iter().fold(String::new(), |all, alias| {
            all + &format!(" Alternative name: `{alias}`.")
        });
        let default = if setting.default.is_empty() {
            String::new()
        } else {
            format!("`{}`", setting.default)
        };
        writeln!(
            out,
            "| `{}` | {} | {default} | {} | {meaning}{also} |",
            setting.name,
            setting.kind.describe(),
            if setting.live { "reload" } else { "restart" },
        )
        .expect("a string");
    }
    out.push_str(WITHOUT_EFFECT);
    let mut why: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    TABLE
        .iter()
        .filter(|s| s.unused)
        .for_each(|s| why.entry(troop_settings::UNUSED).or_default().push(s.name));
    IGNORED
        .iter()
        .for_each(|i| why.entry(i.why).or_default().push(i.name));
    for (why, names) in why {
        let names = names
            .iter()
            .map(|name| format!("`{name}`"))
            .collect::<Vec<_>>()
            .join(", ");
        writeln!(out, "| {why} | {names} |").expect("a string");
    }
    compare(&BTreeMap::from([(
        PathBuf::from("docs/reference/settings.md"),
        out,
    )]));
}

#[test]
fn the_page_and_the_consoles_list_of_tags_are_up_to_date() {
    let mut page = String::from(TAGS);
    let mut for_console = BTreeMap::new();
    for tag in reserved_tags::ALL {
        let example = tag.with(tag.example);
        let mut effect = tag.description.to_owned();
        if tag.repeats {
            effect += " You can give several values.";
        }
        if tag.is_internal {
            effect += " The ingress controller sets this tag.";
        }

        let (entity, value) = (
            tag.entity.unwrap_or("all entities"),
            tag.value.description(),
        );
        writeln!(page, "| `{example}` | {entity} | {value} | {effect} |").expect("a string");

        let hint = (!tag.is_internal).then(|| format!("Tag {example}: {}", tag.description));
        let entry = schema::json!({"entity": tag.entity, "hint": hint, "start": tag.start});
        for_console.insert(tag.name(), entry);
    }

    let for_console = serde_json::to_string_pretty(&for_console).expect("JSON");
    compare(&BTreeMap::from([
        ("docs/reference/tags.md".into(), page + MISTAKES_IN_TAGS),
        ("console/src/tags.json".into(), for_console + "\n"),
    ]));
}

#[test]
fn the_annotations_of_ingress_nginx_are_up_to_date() {
    let path = "docs/reference/ingress-nginx.md";
    let page = std::fs::read_to_string(root().join(path)).expect("the page");
    let (written, _) = page
        .split_once("### Followed\n")
        .expect("the start of the lists");

    let page = written.to_owned() + &troop_kubernetes::nginx_annotation_lists();
    compare(&BTreeMap::from([(path.into(), page)]));
}

/// The head of docs/reference/tags.md.
const TAGS: &str = "# Tags that configure Troop

Tags that start with `troop:` configure what Kong's entities have no field for. They are tags so
that decK accepts and keeps them. [Proxying](proxying.md) shows how to use them.

| Example | Applies to | Takes | Effect |
|---|---|---|---|
";

/// The text after the table of docs/reference/tags.md.
const MISTAKES_IN_TAGS: &str = "
## Mistakes

An entity with an unknown, misplaced or malformed `troop:` tag is still saved and loaded.
`troop config lint`, `troop check`, [dry runs](dry-runs.md), the console and the log name the tag,
and say how to correct it. Such a tag has no effect, except in these cases:

- **A misspelt or misplaced tag for TLS stops the traffic that it was meant to protect,** if the
  service uses TLS. Requests get 503, and streams are closed. On a route, the tag only stops that
  route. On a service, its upstream or one of the targets, it stops the service. An unknown tag
  counts as one for TLS if its name resembles one of them, or has the word `tls`, `ssl`, `san` or
  `sni`. Nothing is stopped if the service has `troop:tls_san` or `troop:tls_uri`, or if it has the
  misplaced tag too.
- **A tag for TLS with an invalid value** still applies, and no valid certificate matches it.
- **A weight such as `99.5` or `90%`** counts as that number. Any other invalid weight counts as 0.
";

/// The head of docs/reference/settings.md.
const SETTINGS: &str = "# Settings

You can set these in a file or in environment variables:

```sh
# /etc/troop/troop.conf
log_level = info
proxy_listen = 0.0.0.0:80, 0.0.0.0:443 http2 ssl
```

```sh
TROOP_LOG_LEVEL=info troop start
```

- **File:** Troop reads the file in `troop start -c FILE`, or else the first of these that exists:
  `/etc/troop/troop.conf`, `/etc/troop.conf`, `/etc/kong/kong.conf` and `/etc/kong.conf`.
  [troop.conf](../../config/troop.conf) has all settings with their defaults.
- **Environment variables** take precedence over the file. Write the setting in capitals after
  `TROOP_` or, as in Kong, `KONG_`. If both are set, `TROOP_` takes precedence, with a warning if
  the values differ. To read a value from a file, such as a Docker secret, add `_FILE`:
  `TROOP_CLUSTER_SECRET_FILE=/run/secrets/cluster`. In the settings file, that is
  `cluster_secret_file = /run/secrets/cluster`.

Check a file with `troop check FILE`. To see the current values, run `troop start --vv` or
`curl http://localhost:8001`.

## Format

| Type | Example |
|---|---|
| Boolean | `on` or `off` |
| Array | `a, b, c` |
| Time | `500ms`, `60s`, `5m`, `1h` |
| Size | `8k`, `10m` |
| Secret from another environment variable | `{vault://env/my-secret}` for `MY_SECRET` |
| Secret from a [vault](vaults.md#in-settings) | `{vault://hcv/gateway/key}` |

In files, `#` starts a comment. Write `\\#` for the character itself, and end a line with `\\` to
continue it on the next.

## All settings

Settings marked `reload` can be changed with [`troop reload`](operations.md#reload). The others need
a restart.
";

const SETTINGS_TABLE: &str = "| Setting | Type | Default | Applied on | Description |
|---|---|---|---|---|
";

/// The text before the second table of docs/reference/settings.md.
const WITHOUT_EFFECT: &str = "
## Without effect

Troop accepts these Kong settings but doesn't use them. The same applies to nginx directives
(`nginx_http_*`, `nginx_proxy_*` and the like) that aren't listed above. If you set one, Troop logs
it at startup. Some invalid values are still errors, such as `vaults = conjur`.

A setting or directive that may protect something, such as `nginx_admin_deny`, is a
[loss](kong-losses.md) instead, and prevents a start until you accept it. That includes
`admin_gui_auth`, unless it is `basic-auth` and `enforce_rbac` is `on` or `both`. The console then
requires a sign-in with a user's token.

| Reason | Settings |
|---|---|
";

#[test]
fn shipped_configuration_files_are_valid() {
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        // another test is updating troop.conf; the next run checks it
        return;
    }
    let config = root().join("config");
    let settings = Settings::load(&Sources {
        file: Some(config.join("troop.conf")),
        ..Sources::default()
    })
    .expect("good settings");
    // the same file with all settings enabled
    let text = std::fs::read_to_string(config.join("troop.conf")).expect("the file");
    let used: String = text
        .lines()
        .filter_map(|l| l.strip_prefix('#'))
        .filter(|l| {
            l.split(" =")
                .next()
                .is_some_and(|name| TABLE.iter().any(|s| s.name == name))
        })
        .fold(String::new(), |all, line| all + line + "\n");
    assert_eq!(used.lines().count(), TABLE.len());
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), used).expect("written");
    let again = Settings::load(&Sources {
        file: Some(file.path().into()),
        ..Sources::default()
    })
    .expect("good defaults");
    assert_eq!(again.as_json(), settings.as_json());

    let mut checked = 0;
    let folders = [config.clone(), config.join("cluster")];
    let entries = folders.iter().flat_map(|folder| {
        std::fs::read_dir(folder)
            .expect("the configuration")
            .flatten()
    });
    for entry in entries.filter(|entry| entry.path().is_file()) {
        let (name, path) = (
            entry.file_name().to_string_lossy().into_owned(),
            entry.path(),
        );
        let text = std::fs::read_to_string(&path).expect("a text");
        match name.rsplit_once('.').map(|(_, ending)| ending) {
            Some("conf") => {
                // config/cluster/start.sh creates a secret for its nodes
                let secret = ("TROOP_CLUSTER_SECRET".to_owned(), "s".repeat(32));
                let secret = Some(secret).filter(|_| name.starts_with("node-"));
                let own = Settings::load(&Sources {
                    file: Some(path),
                    environment: secret.into_iter().collect(),
                    ..Sources::default()
                })
                .unwrap_or_else(|e| panic!("{name}: {e}"));
                assert_eq!(own.without_effect(), [], "{name}");
            }
            // tests/deployment.rs checks it
            Some("yml") if name == "alerts.yml" => {}
            Some("yml") if name == "prometheus.yml" => {
                assert!(
                    text.contains(&settings.status_listen[0].address.to_string()),
                    "prometheus.yml does not have the address of the status API"
                );
            }
            Some("yml") => {
                let schemas = troop_node::schemas(&settings, PLUGINS.iter().collect());
                let document = troop_declarative::parse(&text, &schemas.context())
                    .unwrap_or_else(|e| panic!("{name}: {}", e.listing()));
                assert!(
                    !document.rows.is_empty() && document.warnings.is_empty(),
                    "{name}"
                );
            }
            Some("service") => unit(&text),
            Some("sh") => assert!(
                (1..=3).all(|n| path.with_file_name(format!("node-{n}.conf")).exists()),
                "{name}"
            ),
            _ => panic!("nothing checks {name}"),
        }
        checked += 1;
    }
    assert!(checked > 3, "the shipped configuration is in config/");
}

/// Checks a systemd unit: the default prefix is its state directory, it overrides nothing in the
/// settings file, and it starts and reloads the gateway.
fn unit(text: &str) {
    let variables: Vec<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("Environment="))
        .collect();
    assert_eq!(variables, ["XDG_DATA_HOME=/var/lib"]);
    assert!(text.contains("\nStateDirectory=troop\n"));
    assert!(
        text.contains("\nExecStart=")
            && text.contains(" start\n")
            && text.contains("\nExecReload=")
    );
}
