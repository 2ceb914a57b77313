//! Reads files for decK: variables, defaults, shared plugin configurations, and tags that say which
//! entities belong to a file.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use saphyr_parser::{Event, ScalarStyle};
use schema::{EntitySchema, Object, Value};
use serde_json::json;
use troop_base::yaml::{Events, scalar};
use troop_plugin::entities::ENTITIES;

use super::short_booleans;
use super::tree::children;
use super::variables::MARK;

/// Begins a variable, unless the file has an escape sequence for one of these characters.
pub const VARIABLE_START: &str = "${{";
/// Variables in files must begin like this, so that a file can't read others.
pub const PREFIX: &str = "DECK_";
/// Stands for a variable while a file is parsed. The variable's number and `_` follow. It is
/// random, so that no stored value in a dump can look like it.
static PLACEHOLDER: LazyLock<String> =
    LazyLock::new(|| format!("TROOP_{:X}_", rand::random::<u64>()));
/// The groups of a consumer, or the consumers of a group.
const MEMBERSHIPS: &str = "consumer_group_consumers";

/// A document in Kong's format, and what decK's own fields say.
#[derive(Debug, Default)]
pub struct DeckDocument {
    pub document: Object,
    /// Entities with all of these tags belong to the file.
    pub select_tags: Vec<String>,
    defaults: Object,
    plugin_configs: Object,
}

/// A file with variables: `${{ env "DECK_X" }}`, optionally with `| toInt` and the like. They are
/// filled in after parsing, so that their values are never read as YAML syntax.
#[derive(Debug, Default)]
pub struct FileTemplate {
    /// The file, with placeholders for the variables.
    pub text: String,
    values: Vec<String>,
    /// The name of each value's variable. Both are empty for a variable in a comment.
    names: Vec<String>,
    /// The scalars that have a placeholder, and neither quotes nor `toString`.
    unquoted: HashSet<String>,
}

impl FileTemplate {
    /// Finds the variables and gets their values. Errors are for users.
    pub fn new(text: &str, variable: &dyn Fn(&str) -> Option<String>) -> Result<Self, String> {
        let mut template = Self::default();
        let mut found = Vec::new();
        let (mut rest, mut line) = (text, 1);
        while let Some((before, after)) = rest.split_once(VARIABLE_START) {
            line += before.matches('\n').count();
            let closed = after.split_once("}}");
            let closed = closed.filter(|(expression, _)| !expression.contains('\n'));
            let placeholder = format!("{}{}_", *PLACEHOLDER, found.len());
            template.text.extend([before, &placeholder]);
            let expression = closed.map(|(expression, _)| expression);
            found.push((placeholder, line, before, expression));
            rest = closed.map_or(after, |(_, after)| after);
        }
        template.text.push_str(rest);
        if found.is_empty() {
            return Ok(template);
        }
        let scalars = scalars_by_variable(&template.text);
        let (mut strings, mut errors) = (HashSet::new(), indexmap::IndexMap::new());
        for (number, (placeholder, line, before, expression)) in found.into_iter().enumerate() {
            let scalar = scalars.as_ref().and_then(|scalars| scalars.get(&number));
            if scalars.is_some() && scalar.is_none() {
                // in a comment
                template.values.push(String::new());
                template.names.push(String::new());
                continue;
            }
            let (name, conversion, mut value) = match evaluate(expression, variable) {
                Ok(evaluated) => evaluated,
                Err(error) => {
                    errors.entry(error).or_insert(line);
                    continue;
                }
            };
            match scalar {
                Some((text, ScalarStyle::Plain)) => {
                    // decK would split it into several elements
                    let is_element = before.trim_end().ends_with(['[', ',']);
                    if is_element && *text == placeholder && value.contains(',') {
                        return Err(format!(
                            "line {line}: {name} has a comma; use one variable for each element \
                             of the list, or quotes if it is one element"
                        ));
                    }
                    if conversion == "toString" {
                        strings.insert(text);
                    }
                    template.unquoted.insert(text.clone());
                }
                // as with decK, the block's header says whether it ends with a line break
                Some((text, ScalarStyle::Literal | ScalarStyle::Folded))
                    if is_indent(conversion) && text.trim_end().ends_with(&placeholder) =>
                {
                    value.truncate(value.trim_end_matches('\n').len());
                }
                _ => {}
            }
            template.values.push(value);
            template.names.push(name.to_owned());
        }
        if !errors.is_empty() {
            let lines = errors
                .iter()
                .map(|(error, line)| format!("line {line}: {error}"));
            return Err(Vec::from_iter(lines).join("; "));
        }
        template.unquoted.retain(|text| !strings.contains(text));
        Ok(template)
    }

    /// Fills in the variables of the parsed text.
    pub fn fill(&self, value: Value) -> Value {
        match value {
            Value::String(text) if text.contains(&*PLACEHOLDER) => {
                let filled = self.fill_text(&text);
                // numbers and booleans, but not `~` or `1:30`
                let is_simple = |byte: u8| byte.is_ascii_alphanumeric() || b"_.+-".contains(&byte);
                if self.unquoted.contains(&text) && filled.bytes().all(is_simple) {
                    scalar::plain_as_in_kong(&filled)
                } else {
                    Value::String(filled)
                }
            }
            Value::Array(list) => list.into_iter().map(|item| self.fill(item)).collect(),
            Value::Object(fields) => {
                let fields = fields.into_iter();
                let fields = fields.map(|(name, value)| (self.fill_text(&name), self.fill(value)));
                Value::Object(fields.collect())
            }
            value => value,
        }
    }

    /// The names and values of the variables.
    pub(crate) fn variables(&self) -> impl Iterator<Item = (String, String)> {
        let all = self.names.iter().cloned().zip(self.values.iter().cloned());
        all.filter(|(name, _)| !name.is_empty())
    }

    /// A template that fills in the marked name of each variable instead of its value.
    pub(crate) fn marked(&self) -> Self {
        let marks = self.names.iter().map(|name| format!("{MARK}{name}{MARK}"));
        Self {
            values: marks.collect(),
            ..Self::default()
        }
    }

    fn fill_text(&self, text: &str) -> String {
        let mut parts = text.split(&*PLACEHOLDER);
        let mut filled = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let found = part.split_once('_').and_then(|(number, rest)| {
                let value = self.values.get(number.parse::<usize>().ok()?)?;
                Some([value.as_str(), rest])
            });
            filled.extend(found.unwrap_or([&PLACEHOLDER, part]));
        }
        filled
    }
}

/// The name of the first variable in a parsed document.
pub fn find_variable(value: &Value) -> Option<&str> {
    match value {
        Value::String(text) => text.split(VARIABLE_START).skip(1).find_map(|rest| {
            // also those that `name_and_conversion` rejects, such as `${{- env "KEY" -}}`
            let call = rest.trim_start_matches(|c: char| c.is_whitespace() || "-(".contains(c));
            let quoted = call.strip_prefix("env")?.trim_start();
            quoted.strip_prefix(['"', '`'])?.split(['"', '`']).next()
        }),
        Value::Array(items) => items.iter().find_map(find_variable),
        Value::Object(fields) => fields.values().find_map(find_variable),
        _ => None,
    }
}

/// The scalars of a YAML text by the numbers of their variables. `None` if it isn't valid.
fn scalars_by_variable(text: &str) -> Option<HashMap<usize, (String, ScalarStyle)>> {
    let mut scalars = HashMap::new();
    for event in Events::new(text) {
        let (Event::Scalar(text, style, _, tag), _) = event.ok()? else {
            continue;
        };
        // a tag fixes the type, as quotes do
        let style = match style {
            ScalarStyle::Plain if tag.is_some() => ScalarStyle::DoubleQuoted,
            style => style,
        };
        let parts = text.split(&*PLACEHOLDER).skip(1);
        for number in parts.filter_map(|part| part.split_once('_')?.0.parse::<usize>().ok()) {
            scalars.insert(number, (text.to_string(), style));
        }
    }
    Some(scalars)
}

/// The name, conversion and value of an expression's variable. Without an expression, `}}` is
/// missing.
fn evaluate<'a>(
    expression: Option<&'a str>,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<(&'a str, &'a str, String), String> {
    let expression = expression.ok_or("`}}` is missing after `${{`")?;
    let (name, conversion) = name_and_conversion(expression).ok_or_else(|| {
        format!("write ${{{{ env \"{PREFIX}NAME\" }}}}; other expressions aren't supported")
    })?;
    if !name.starts_with(PREFIX) {
        return Err(format!("the variable {name} must begin with {PREFIX}"));
    }
    let value = variable(name).ok_or_else(|| format!("the variable {name} isn't set"))?;
    Ok((name, conversion, value))
}

fn name_and_conversion(expression: &str) -> Option<(&str, &str)> {
    let (call, conversion) = expression.split_once('|').unwrap_or((expression, ""));
    let conversion = conversion.trim();
    let known = ["", "toInt", "toBool", "toFloat", "toString"];
    let name = call.trim().strip_prefix("env")?.trim();
    let name = name
        .strip_prefix('"')
        .and_then(|name| name.strip_suffix('"'))
        .or_else(|| name.strip_prefix('`')?.strip_suffix('`'))?;
    (known.contains(&conversion) || is_indent(conversion)).then_some((name, conversion))
}

/// Whether a conversion is `indent 4`, which decK needs for several lines in a block.
fn is_indent(conversion: &str) -> bool {
    let width = conversion.strip_prefix("indent ");
    width.is_some_and(|width| width.trim().parse::<usize>().is_ok())
}

impl DeckDocument {
    /// Adds the content of a file. Errors are for users.
    pub fn add(&mut self, value: Value) -> Result<(), String> {
        let Value::Object(mut document) = value else {
            return Err("the file is empty; begin with _format_version: '3.0'".to_owned());
        };
        document.remove("_konnect");
        if let Some(workspace) = document.remove("_workspace")
            && workspace != "default"
        {
            return Err(format!(
                "_workspace: there is only the workspace 'default', not {workspace}"
            ));
        }
        if let Some(info) = document.remove("_info") {
            self.add_info(info)?;
        }
        if let Some(configs) = document.remove("_plugin_configs") {
            match configs {
                Value::Object(configs) => self.plugin_configs.extend(configs),
                _ => return Err("_plugin_configs: expected configurations by name".to_owned()),
            }
        }
        if !self.document.is_empty() && has_hashes(&self.document) != has_hashes(&document) {
            return Err(
                "_transform: the files with hashes of passwords (`_transform: false`) can't be \
                 combined with others"
                    .to_owned(),
            );
        }
        // the version says how paths are read
        if let (Some(Value::String(earlier)), Some(Value::String(own))) = (
            self.document.get("_format_version"),
            document.get("_format_version"),
        ) && earlier != own
        {
            return Err(format!(
                "_format_version: this file has '{own}', but an earlier one has '{earlier}'; \
                 convert the older file with `deck file convert`"
            ));
        }
        for (name, value) in document {
            match (self.document.get_mut(&name), value) {
                (None, value) => drop(self.document.insert(name, value)),
                (Some(_), value) if is_empty(&value) => {}
                (Some(Value::Array(all)), Value::Array(more)) => all.extend(more),
                (Some(earlier), value) if is_empty(earlier) || name.starts_with('_') => {
                    *earlier = value;
                }
                _ => return Err(format!("{name}: must be a list, here and in earlier files")),
            }
        }
        Ok(())
    }

    fn add_info(&mut self, info: Value) -> Result<(), String> {
        let Value::Object(info) = info else {
            return Err("_info: expected an object".to_owned());
        };
        for (name, value) in info {
            match (name.as_str(), value) {
                ("select_tags", Value::Array(tags)) => {
                    let tags = tags.iter().filter_map(Value::as_str).map(str::to_owned);
                    let tags: Vec<_> = tags.collect();
                    if !self.select_tags.is_empty() && self.select_tags != tags {
                        return Err(
                            "_info.select_tags: differs from --select-tags or another file"
                                .to_owned(),
                        );
                    }
                    self.select_tags = tags;
                }
                ("defaults", Value::Object(defaults)) => self.defaults.extend(defaults),
                // references to entities outside of the file always work
                ("default_lookup_tags" | "consumer_group_policy_overrides", _) => {}
                ("select_tags", _) => return Err("_info.select_tags: expected a list".to_owned()),
                (name, _) => {
                    let known = ["select_tags", "defaults", "default_lookup_tags"];
                    let meant = schema::closest(name, known).filter(|meant| *meant != name);
                    return Err(match meant {
                        Some(meant) => format!("_info.{name}: did you mean '{meant}'?"),
                        None => format!("_info.{name}: unknown field, or a value of another type"),
                    });
                }
            }
        }
        Ok(())
    }

    /// Applies decK's own fields to the entities.
    pub fn apply(&mut self) -> Result<(), String> {
        let mut document = std::mem::take(&mut self.document);
        move_members_with_custom_id(&mut document)?;
        for entity in ENTITIES.iter() {
            self.apply_to_list(entity, document.get_mut(entity.name))?;
        }
        remove_repeated_memberships(&mut document);
        self.document = document;
        Ok(())
    }

    fn apply_to_list(
        &self,
        entity: &'static EntitySchema,
        list: Option<&mut Value>,
    ) -> Result<(), String> {
        let Some(Value::Array(list)) = list else {
            return Ok(());
        };
        for item in list {
            if let Value::String(name) = item
                && entity.name == "snis"
            {
                *item = json!({"name": name});
            }
            if let Value::Object(item) = item {
                self.apply_to(entity, item)?;
            }
        }
        Ok(())
    }

    fn apply_to(&self, entity: &'static EntitySchema, item: &mut Object) -> Result<(), String> {
        for (list, field) in [("groups", "consumer_group"), ("consumers", "consumer")] {
            if matches!(
                (entity.name, list),
                ("consumers", "groups") | ("consumer_groups", _)
            ) && let Some(Value::Array(members)) = item.remove(list)
            {
                let members = members.iter().map(|one| json!({field: member_name(one)}));
                item.insert(MEMBERSHIPS.to_owned(), members.collect());
            }
        }
        for (field, _) in entity.record.foreign_keys() {
            // `service: {name: shop}` instead of `service: shop`
            if let Some(Value::Object(key)) = item.get(field.name)
                && let Some((name, Value::String(value))) = key.iter().next()
                && key.len() == 1
                && name != "id"
            {
                let value = Value::from(value.as_str());
                item.insert(field.name.to_owned(), value);
            }
        }
        if let Some(defaults) = entity
            .name
            .strip_suffix('s')
            .and_then(|n| self.defaults.get(n))
        {
            add_missing(item, defaults);
        }
        if entity.name == "plugins"
            && let Some(name) = item.remove("_config")
        {
            let name = name.as_str().unwrap_or_default().to_owned();
            let shared = self.plugin_configs.get(&name).ok_or_else(|| {
                let known = self.plugin_configs.keys().map(String::as_str);
                match schema::closest(&name, known) {
                    Some(meant) => format!("_config: {name}: did you mean '{meant}'?"),
                    None => format!("_config: {name} isn't in _plugin_configs"),
                }
            })?;
            let config = item.entry("config").or_insert_with(|| json!({}));
            if let (Value::Object(config), Value::Object(shared)) = (config, shared) {
                for (field, value) in shared {
                    config.entry(field).or_insert_with(|| value.clone());
                }
            }
        }
        // the Admin API has no tags for memberships
        let has_tags = entity.record.get("tags").is_some() && entity.name != MEMBERSHIPS;
        if !self.select_tags.is_empty() && has_tags {
            let tags = item.entry("tags").or_insert(Value::Null);
            if tags.is_null() {
                *tags = json!([]);
            }
            if let Value::Array(tags) = tags {
                let missing = self.select_tags.iter().map(|tag| Value::from(tag.as_str()));
                let missing: Vec<_> = missing.filter(|tag| !tags.contains(tag)).collect();
                tags.extend(missing);
            }
        }
        for (child, _) in children(entity) {
            self.apply_to_list(child, item.get_mut(child.name))?;
        }
        Ok(())
    }
}

/// Whether a value stands for an empty list.
fn is_empty(value: &Value) -> bool {
    value.is_null() || value.as_object().is_some_and(Object::is_empty)
}

/// Whether passwords in a document are already hashed.
fn has_hashes(document: &Object) -> bool {
    document.get("_transform").and_then(short_booleans::boolean) == Some(false)
}

/// The name or ID of a group's consumer, or of a consumer's group.
fn member_name(member: &Value) -> Option<&Value> {
    if !member.is_object() {
        return Some(member);
    }
    let names = ["name", "username", "id"].map(|field| &member[field]);
    names.into_iter().find(|name| !name.is_null())
}

/// Lists a group under those of its consumers that it only names by `custom_id`, as a reference
/// needs a name or an ID.
fn move_members_with_custom_id(document: &mut Object) -> Result<(), String> {
    let mut moved: HashMap<String, Vec<[Value; 2]>> = HashMap::new();
    let groups = document.get_mut("consumer_groups");
    for group in groups.and_then(Value::as_array_mut).into_iter().flatten() {
        let names = ["name", "id"].map(|field| group[field].clone());
        if let Some(Value::Array(members)) = group.get_mut("consumers") {
            members.retain(|member| match (member_name(member), &member["custom_id"]) {
                (None, Value::String(id)) => {
                    moved.entry(id.clone()).or_default().push(names.clone());
                    false
                }
                _ => true,
            });
        }
    }
    let all = document.get_mut("consumers").and_then(Value::as_array_mut);
    for consumer in all.into_iter().flatten() {
        let id = consumer["custom_id"].as_str();
        let Some(groups) = id.and_then(|id| moved.remove(id)) else {
            continue;
        };
        let mut own = consumer["groups"].as_array().cloned().unwrap_or_default();
        for names in groups {
            let mut listed = own.iter().filter_map(member_name);
            if !listed.any(|name| names.contains(name)) {
                own.push(names[0].clone());
            }
        }
        consumer["groups"] = own.into();
    }
    match moved.keys().min() {
        Some(id) => Err(format!(
            "consumer_groups: no consumer in the files has the custom_id '{id}'; list the group \
             under the consumer, in its file"
        )),
        None => Ok(()),
    }
}

/// Removes the consumers of groups that list the group too. decK accepts both.
fn remove_repeated_memberships(document: &mut Object) {
    let mut known = HashSet::new();
    let consumers = document.get("consumers").and_then(Value::as_array);
    for consumer in consumers.into_iter().flatten() {
        let groups = consumer[MEMBERSHIPS].as_array().into_iter().flatten();
        for group in groups.filter_map(|membership| membership["consumer_group"].as_str()) {
            let names = ["username", "id"].map(|field| consumer[field].as_str());
            let names = names.into_iter().flatten();
            known.extend(names.map(|name| (name.to_owned(), group.to_owned())));
        }
    }
    let groups = document
        .get_mut("consumer_groups")
        .and_then(Value::as_array_mut);
    for group in groups.into_iter().flatten() {
        let names = ["name", "id"].map(|field| group[field].as_str().map(str::to_owned));
        let members = group.get_mut(MEMBERSHIPS).and_then(Value::as_array_mut);
        if let Some(members) = members {
            members.retain(|membership| {
                let consumer = membership["consumer"].as_str().unwrap_or_default();
                let mut names = names.iter().flatten();
                !names.any(|group| known.contains(&(consumer.to_owned(), group.clone())))
            });
        }
    }
}

/// Adds the fields that an entity doesn't have, also inside of objects.
fn add_missing(item: &mut Object, defaults: &Value) {
    for (name, default) in defaults.as_object().into_iter().flatten() {
        match item.get_mut(name) {
            None => drop(item.insert(name.clone(), default.clone())),
            Some(Value::Object(inner)) => add_missing(inner, default),
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read_value;

    #[test]
    fn variables_are_replaced_and_stay_one_value() {
        const KEY: &str = "a\"b: '#c,\nd~";
        let variable = |name: &str| match name {
            "DECK_PORT" => Some("8080".to_owned()),
            "DECK_KEY" => Some(KEY.to_owned()),
            "DECK_PIN" => Some("0123456".to_owned()),
            "DECK_PEM" => Some("a\nb\n".to_owned()),
            "DECK_EMPTY" => Some(String::new()),
            _ => None,
        };
        for (text, expected) in [
            ("${{ env \"DECK_PORT\" | toInt }}", json!(8080)),
            ("'${{ env \"DECK_PORT\" }}'", json!("8080")),
            ("http://a:${{env \"DECK_PORT\"}}/", json!("http://a:8080/")),
            ("${{ env \"DECK_EMPTY\" }}", json!(null)),
            ("${{ env \"DECK_PIN\" | toString }}", json!("0123456")),
            ("|\n  ${{ env \"DECK_PEM\" | indent 2 }}", json!("a\nb\n")),
            ("|-\n  ${{ env \"DECK_PEM\" | indent 2 }}", json!("a\nb")),
            ("1 # ${{ env \"DECK_OLD\" }} ${{ x }} ${{", json!(1)),
            ("<key> # <key>", json!(KEY)),
            ("'<key>'", json!(KEY)),
            ("|-\n  <key>", json!(KEY)),
            ("\n- A:Bearer <key>", json!([format!("A:Bearer {KEY}")])),
            ("\"<key>/<key>\"", json!(format!("{KEY}/{KEY}"))),
            ("[\"it's\", '<key>']", json!(["it's", KEY])),
            ("{<key>: 1}", json!({KEY: 1})),
        ] {
            let text = format!("a: {text}\n").replace("<key>", "${{ env \"DECK_KEY\" }}");
            let template = FileTemplate::new(&text, &variable).expect("known variables");
            let read = read_value(&template.text);
            let (value, _) = read.unwrap_or_else(|error| panic!("{}", error.listing()));
            assert_eq!(template.fill(value)["a"], expected, "{text}");
        }
        for (text, error) in [
            (
                "\n${{ env \"HOME\" }}",
                "line 2: the variable HOME must begin",
            ),
            ("${{ env \"DECK_X\" }}", "the variable DECK_X isn't set"),
            ("${{ readFile \"x\" }}", "other expressions"),
            ("${{ env", "is missing"),
            ("a: [${{ env \"DECK_KEY\" }}]", "DECK_KEY has a comma"),
        ] {
            let found = FileTemplate::new(text, &variable).expect_err(text);
            assert!(found.contains(error), "{found}");
        }
    }

    #[test]
    fn decks_fields_become_parts_of_the_entities() {
        let mut deck = DeckDocument::default();
        deck.add(json!({
            "_format_version": "3.0",
            "_info": {"select_tags": ["shop"], "defaults": {"service": {"retries": 0}}},
            "_plugin_configs": {"limit": {"minute": 5, "policy": "local"}},
            "services": [{"name": "a", "routes": [{"name": "r", "tags": ["x"]}],
                "plugins": [{"name": "rate-limiting", "_config": "limit",
                    "config": {"minute": 9}}]}],
            "consumers": [{"username": "anna", "groups": [{"name": "gold"}]}],
        }))
        .expect("a document");
        deck.add(json!({"services": [{"name": "b", "retries": 3}]}))
            .expect("another one");
        deck.apply().expect("valid");
        let document = Value::Object(deck.document);
        let service = &document["services"][0];
        assert_eq!(service["retries"], 0);
        assert_eq!(service["tags"], json!(["shop"]));
        assert_eq!(service["routes"][0]["tags"], json!(["x", "shop"]));
        assert_eq!(
            service["plugins"][0]["config"],
            json!({"minute": 9, "policy": "local"})
        );
        assert_eq!(document["services"][1]["retries"], 3);
        assert_eq!(
            document["consumers"][0]["consumer_group_consumers"][0]["consumer_group"],
            "gold"
        );
    }

    #[test]
    fn references_and_memberships_can_be_written_like_for_deck() {
        let mut deck = DeckDocument::default();
        deck.add(json!({
            "routes": [{"name": "r", "service": {"name": "a"}}],
            "consumers": [{"username": "anna", "groups": [{"name": "gold"}]}],
            "consumer_groups": [{"name": "gold",
                "consumers": [{"username": "anna"}, {"username": "bob"}]}],
        }))
        .expect("a document");
        deck.apply().expect("valid");
        assert_eq!(deck.document["routes"][0]["service"], "a");
        let consumers = &deck.document["consumers"][0][MEMBERSHIPS];
        assert_eq!(consumers, &json!([{"consumer_group": "gold"}]));
        let group = &deck.document["consumer_groups"][0][MEMBERSHIPS];
        assert_eq!(group, &json!([{"consumer": "bob"}]));
    }

    #[test]
    fn members_can_be_named_by_id_or_custom_id() {
        let mut deck = DeckDocument::default();
        deck.add(json!({
            "consumers": [{"custom_id": "7", "groups": [{"id": "g"}]}],
            "consumer_groups": [{"name": "gold", "consumers": [{"custom_id": "7"}, {"id": "c"}]}],
        }))
        .expect("a document");
        deck.apply().expect("valid");
        let groups = json!([{"consumer_group": "g"}, {"consumer_group": "gold"}]);
        assert_eq!(deck.document["consumers"][0][MEMBERSHIPS], groups);
        let members = &deck.document["consumer_groups"][0][MEMBERSHIPS];
        assert_eq!(members, &json!([{"consumer": "c"}]));
    }

    #[test]
    fn a_file_cannot_replace_the_list_of_another() {
        let (mut deck, plugins) = (DeckDocument::default(), json!([{"name": "key-auth"}]));
        for list in [&json!(null), &plugins, &json!(null), &json!({})] {
            deck.add(json!({"plugins": list})).expect("a document");
        }
        assert_eq!(deck.document["plugins"], plugins);
        let other = deck.add(json!({"plugins": {"name": "cors"}}));
        assert!(other.is_err_and(|error| error.contains("must be a list")));
    }

    #[test]
    fn files_must_have_the_same_format_version() {
        let mut deck = DeckDocument::default();
        deck.add(json!({"_format_version": "1.1"}))
            .expect("a document");
        let other = deck.add(json!({"_format_version": "3.0"}));
        assert!(other.is_err_and(|error| error.contains("an earlier one has '1.1'")));
    }

    /// Otherwise passwords would be stored as they are.
    #[test]
    fn files_with_hashes_cannot_be_combined_with_others() {
        let mut deck = DeckDocument::default();
        deck.add(json!({"_format_version": "3.0", "_transform": false}))
            .expect("a document");
        let other = deck.add(json!({"_format_version": "3.0"}));
        assert!(other.is_err_and(|error| error.contains("_transform")));
    }

    #[test]
    fn mistakes_in_decks_fields_are_reported() {
        for (document, error) in [
            (
                json!({"_info": {"select_tag": ["a"]}}),
                "did you mean 'select_tags'?",
            ),
            (
                json!({"_workspace": "team"}),
                "only the workspace 'default'",
            ),
            (
                json!({"plugins": [{"_config": "x"}]}),
                "isn't in _plugin_configs",
            ),
        ] {
            let mut deck = DeckDocument::default();
            let result = deck.add(document).and_then(|()| deck.apply());
            let found = result.expect_err("an error");
            assert!(found.contains(error), "{found}");
        }
    }

    #[test]
    fn members_of_groups_are_rejected_with_a_hint_to_sync() {
        let text = "_format_version: '3.0'\nconsumer_groups: [{name: g, consumers: [{id: a}]}]";
        let schemas = troop_catalog::Schemas::bare();
        let parsed = crate::parse(text, &schemas.context());
        assert!(parsed.is_err_and(|error| error.listing().contains("troop config sync")));
    }

    #[test]
    fn variables_are_never_loaded_as_text() {
        let schemas = troop_catalog::Schemas::bare();
        let parse = |name: &str| {
            let text = format!("_format_version: '3.0'\nconsumers:\n- username: {name}");
            crate::parse(&text, &schemas.context()).map_err(|error| error.listing())
        };
        assert!(parse(r#"${{ env "DECK_A" }}"#).is_err_and(|error| error.contains("DECK_A")));
        let sent = json!({"_format_version": "3.0",
            "consumers": [{"username": r#"${{ env "DECK_A" }}"#}]});
        assert!(crate::load_sent(sent, &schemas.context()).is_err());
        assert!(parse("${{ env `DECK_A` }}").is_err_and(|error| error.contains("DECK_A")));
        assert!(parse(r#"anna # ${{ env "DECK_A" }}"#).is_ok());
    }

    #[test]
    fn stored_values_never_become_variables() {
        let schemas = troop_catalog::Schemas::bare();
        for value in [r#"${{ env "DECK_A" }}"#, "a\n${{ b\n", r"\${{"] {
            let document = json!({"_format_version": "3.0", "consumers": [{"custom_id": value}]});
            let yaml = crate::yaml(document.as_object().unwrap());
            for text in [yaml, crate::escape_variables(&document.to_string())] {
                let template = FileTemplate::new(&text, &|_| Some("secret".to_owned())).unwrap();
                let (read, _) = crate::read_value(&template.text).unwrap();
                assert_eq!(template.fill(read), document);
                assert!(crate::parse(&text, &schemas.context()).is_ok());
            }
        }
    }

    #[test]
    fn variables_that_cannot_be_filled_in_are_found_too() {
        for text in [r#"${{- env "A" -}}"#, "${{ (env `A`) }}"] {
            assert_eq!(find_variable(&text.into()), Some("A"));
        }
        assert_eq!(find_variable(&r#"${{ env.A }} "b""#.into()), None);
    }
}
