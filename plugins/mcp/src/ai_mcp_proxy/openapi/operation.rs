//! Turns one operation of an OpenAPI description into an entry of `tools`.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use schema::{RecordType, Value, json};
use troop_http::query;
use troop_json_schema::openapi::{Specification, server_url};

use super::schemas::{MAX_DEPTH, MAX_TOOL_SIZE, SchemaCopier, SchemaFacts, description};
use super::{ConversionError, OperationReport};
use crate::ai_mcp_proxy::config::ToolConfig;
use crate::ai_mcp_proxy::rest::names::ModelNames;
use crate::ai_mcp_proxy::rest::{
    ComparablePath, FORM, MULTI_SEGMENT, RestTool, allows_slashes, deep_object_fields,
    is_reserved_header, mark_slashes, rank_media_type,
};

const TOOL_METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];
/// Maximum number of objects and lists within each other in a tool. A file in YAML can have 100,
/// including those around its tools.
const MAX_LEVELS: usize = 90;
/// Stands for the methods of a path whose definition can't be read.
pub const ANY_METHOD: &str = "*";

pub struct ApiOperation<'a> {
    specification: &'a Specification,
    /// The name of its tool.
    pub name: String,
    /// In upper case.
    pub method: String,
    /// As in the description, where it can have a query and a fragment.
    path: &'a str,
    /// The path alone, with a mark on the placeholders that can have slashes.
    pattern: String,
    comparable_path: ComparablePath,
    /// The entry of `paths`. Its parameters and servers apply to all of its operations.
    item: &'a Value,
    definition: &'a Value,
}

pub struct ConvertedTool {
    pub tool: Value,
    /// Whether deeper levels of its schemas are left out.
    pub is_shortened: bool,
}

/// Why an operation can't be a tool.
#[derive(Debug, thiserror::Error)]
pub enum SkipReason {
    #[error("tools can't use the method {0}")]
    Method(String),
    #[error("it has its own server, {0}")]
    OtherServer(String),
    #[error("its body is {0}, but tools can only send JSON, a URL-encoded form or text")]
    Body(String),
    #[error("its path has a parameter after the '?'")]
    QueryTemplate,
    #[error("{0}")]
    Reference(String),
    #[error("its arguments exceed {} KiB, even without nested fields", MAX_TOOL_SIZE >> 10)]
    TooLarge,
    #[error("its arguments have more than {MAX_LEVELS} levels of objects and lists")]
    TooDeep,
    /// The plugin would reject the tool.
    #[error("{0}")]
    Rejected(String),
    /// The whole conversion must end.
    #[error(transparent)]
    Ended(#[from] ConversionError),
}

impl<'a> ApiOperation<'a> {
    /// `method` is the operation's field in `item`.
    pub fn new(
        specification: &'a Specification,
        method: &str,
        path: &'a str,
        item: &'a Value,
        names: &mut ModelNames,
    ) -> Self {
        let definition = &item[method];
        let identity = format!("{method} {path}");
        let id = definition["operationId"].as_str();
        let wanted = id.filter(|id| id.contains(|c: char| c.is_ascii_alphanumeric()));

        // If the parameters can't be read, the operation is skipped later, with the reason.
        let declared = declared_parameters(specification, item, definition).unwrap_or_default();
        let with_slashes = declared.into_iter().filter(|each| allows_slashes(each));
        let with_slashes = with_slashes.filter_map(|each| each["name"].as_str());
        let pattern = mark_slashes(path_and_query(path).0, with_slashes);

        Self {
            specification,
            name: names.assign(wanted.unwrap_or(&identity), &identity),
            method: method.to_ascii_uppercase(),
            path,
            comparable_path: ComparablePath::new(&pattern),
            pattern,
            item,
            definition,
        }
    }

    pub fn id(&self) -> Option<&'a str> {
        self.definition["operationId"].as_str()
    }

    pub fn tags(&self) -> impl Iterator<Item = &'a str> {
        list(&self.definition["tags"])
            .iter()
            .filter_map(Value::as_str)
    }

    /// The servers that replace those of the description. Usually there are none.
    pub fn servers(&self) -> &'a [Value] {
        match list(&self.definition["servers"]) {
            [] => list(&self.item["servers"]),
            own => own,
        }
    }

    pub fn report(&self) -> OperationReport {
        OperationReport {
            name: self.name.clone(),
            method: self.method.clone(),
            path: self.path.to_owned(),
            summary: self.text("summary").map(description),
            tags: self.tags().map(str::to_owned).collect(),
            skipped: None,
            shortened: false,
            warnings: Vec::new(),
        }
    }

    /// Names the parameters in the path whose examples have slashes, which their tool would reject.
    pub fn warnings(&self) -> Vec<String> {
        let declared = declared_parameters(self.specification, self.item, self.definition);
        let in_path = declared.unwrap_or_default().into_iter();
        in_path
            .filter(|each| each["in"] == "path" && !allows_slashes(each))
            .filter(|each| self.has_example_with_slash(each))
            .map(|each| {
                let name = description(each["name"].as_str().unwrap_or_default());
                format!("{name} has an example with a slash, which needs {MULTI_SEGMENT}: true")
            })
            .collect()
    }

    fn has_example_with_slash(&self, declared: &'a Value) -> bool {
        let schema = self.follow(&declared["schema"]).unwrap_or(&Value::Null);
        let named = declared["examples"].as_object().into_iter().flatten();
        let mut examples = [&declared["example"], &schema["example"], &schema["default"]]
            .into_iter()
            .chain(named.map(|(_, example)| &example["value"]))
            .chain(list(&schema["examples"]))
            .chain(list(&schema["enum"]));
        examples.any(|example| example.as_str().is_some_and(|text| text.contains('/')))
    }

    /// The tool for a route with this path, whose service is `server` in the description. `all`
    /// has the description's operations, whether they are chosen or not.
    pub fn to_tool(
        &self,
        all: &[Self],
        server: Option<&str>,
        route_path: &str,
        facts: &mut SchemaFacts<'a>,
    ) -> Result<ConvertedTool, SkipReason> {
        self.follow(self.item)?;
        if !TOOL_METHODS.contains(&self.method.as_str()) {
            return Err(SkipReason::Method(self.method.clone()));
        }
        self.require_server(server)?;

        let mut converted = self.deepest_tool(route_path, facts)?;
        if levels(&converted.tool) > MAX_LEVELS {
            return Err(SkipReason::TooDeep);
        }

        let excluded = self.excluded_paths(all, route_path);
        if !excluded.is_empty() {
            converted.tool["excluded_paths"] = json!(excluded);
        }

        let config = schema::read::<ToolConfig>(ToolConfig::record(), converted.tool.clone())
            .map_err(|error| SkipReason::Rejected(error.to_string()))?;
        RestTool::new(&config).map_err(SkipReason::Rejected)?;
        Ok(converted)
    }

    /// The tool with as many levels of nested fields as fit.
    fn deepest_tool(
        &self,
        route_path: &str,
        facts: &mut SchemaFacts<'a>,
    ) -> Result<ConvertedTool, SkipReason> {
        // Most tools fit as a whole.
        match self.tool_of_depth(route_path, facts, MAX_DEPTH) {
            Err(SkipReason::TooLarge) => {}
            outcome => return outcome,
        }

        // Each copy that is too large costs the full size, so the search starts with the smallest.
        let mut deepest = self.tool_of_depth(route_path, facts, 0)?;
        for depth in 1..MAX_DEPTH {
            match self.tool_of_depth(route_path, facts, depth) {
                Err(SkipReason::TooLarge) => break,
                outcome => deepest = outcome?,
            }
        }
        Ok(deepest)
    }

    fn tool_of_depth(
        &self,
        route_path: &str,
        facts: &mut SchemaFacts<'a>,
        depth: usize,
    ) -> Result<ConvertedTool, SkipReason> {
        let mut copier = SchemaCopier::new(facts);
        Ok(ConvertedTool {
            tool: self.tool(route_path, &mut copier, depth)?,
            is_shortened: copier.has_left_out,
        })
    }

    /// The paths of other operations that arguments could lead to. Those of other tools are
    /// included, so that they stay out of reach if someone deletes these tools.
    fn excluded_paths(&self, all: &[Self], route_path: &str) -> BTreeSet<String> {
        all.iter()
            .filter(|other| other.method == self.method || other.method == ANY_METHOD)
            .filter(|other| self.comparable_path.may_lead_to(&other.comparable_path))
            .map(|other| tool_path(route_path, &other.pattern))
            .collect()
    }

    fn require_server(&self, server: Option<&str>) -> Result<(), SkipReason> {
        let own = Vec::from_iter(self.servers().iter().filter_map(server_url));
        let server = server.map(|url| url.trim_end_matches('/'));
        let is_included = own
            .iter()
            .any(|url| Some(url.trim_end_matches('/')) == server);
        match own.first() {
            Some(first) if !is_included => Err(SkipReason::OtherServer(first.clone())),
            _ => Ok(()),
        }
    }

    fn tool(
        &self,
        route_path: &str,
        copier: &mut SchemaCopier<'a, '_>,
        depth: usize,
    ) -> Result<Value, SkipReason> {
        let (path, fixed_query) = path_and_query(self.path);
        let mut tool = json!({
            "name": self.name,
            "description": self.description(),
            "method": self.method,
            "path": tool_path(route_path, path),
        });
        if !fixed_query.is_empty() {
            tool["query"] = query_values(fixed_query)?;
        }
        if self.method == "GET" {
            tool["annotations"] = json!({"read_only_hint": true});
        }

        let mut parameters = Vec::new();
        for declared in declared_parameters(self.specification, self.item, self.definition)? {
            let name = declared["name"].as_str().unwrap_or_default();
            let is_header = declared["in"] == "header";
            if is_header && name.eq_ignore_ascii_case("accept") {
                // Some APIs choose their version by this header.
                if let Some(default) = self.follow(&declared["schema"])?["default"].as_str() {
                    tool["headers"] = json!({"Accept": [default]});
                }
            } else if is_argument(declared, path) {
                parameters.push(self.parameter(declared, copier, depth)?);
            }
        }
        add_undeclared_placeholders(path, &mut parameters, copier)?;
        if !parameters.is_empty() {
            tool["parameters"] = parameters.into();
        }

        let body = self.follow(&self.definition["requestBody"])?;
        if let Some(content) = self.content(body, copier, depth)? {
            tool["request_body"] = copier.pick(body, &["description", "required"])?;
            tool["request_body"]["content"] = content;
        }
        Ok(tool)
    }

    /// The summary and the description, or else the method and path.
    fn description(&self) -> String {
        let mut parts = Vec::from_iter(self.text("summary"));
        parts.extend(self.text("description"));
        parts.dedup();
        match parts.is_empty() {
            true => description(&format!("{} {}", self.method, self.path)),
            false => description(&parts.join("\n\n")),
        }
    }

    fn text(&self, field: &str) -> Option<&'a str> {
        let text = self.definition[field].as_str()?.trim();
        (!text.is_empty()).then_some(text)
    }

    fn parameter(
        &self,
        declared: &'a Value,
        copier: &mut SchemaCopier<'a, '_>,
        depth: usize,
    ) -> Result<Value, SkipReason> {
        let fields = [
            "name",
            "in",
            "description",
            "required",
            "style",
            "explode",
            MULTI_SEGMENT,
        ];
        let mut parameter = copier.pick(declared, &fields)?;
        match self.content(declared, copier, depth)? {
            Some(content) => parameter["content"] = content,
            None => parameter["schema"] = copier.copy(&declared["schema"], depth)?,
        }
        Ok(parameter)
    }

    /// The `content` of a body or parameter, with only the media type that suits a tool best.
    fn content(
        &self,
        holder: &'a Value,
        copier: &mut SchemaCopier<'a, '_>,
        depth: usize,
    ) -> Result<Option<Value>, SkipReason> {
        let Some(content) = holder["content"].as_object().filter(|all| !all.is_empty()) else {
            return Ok(None);
        };

        let mut usable = Vec::new();
        for (name, media) in content {
            let schema = self.follow(&media["schema"])?;
            // A model can't write the bytes of a file.
            let is_file = schema["format"] == "binary" && !name.starts_with("text/");
            if let Some((rank, name)) = rank_media_type(name, schema).filter(|_| !is_file) {
                usable.push((rank, name, media));
            }
        }

        let Some((_, name, media)) = usable.into_iter().min_by_key(|(rank, ..)| *rank) else {
            let names = Vec::from_iter(content.keys().map(String::as_str));
            return Err(SkipReason::Body(description(&names.join(" or "))));
        };

        let mut copy = json!({"schema": copier.copy(&media["schema"], depth)?});
        for field in deep_object_fields(media).filter(|_| name == FORM) {
            let encoding = json!({"style": "deepObject"});
            copier.count(field.len() + encoding.to_string().len())?;
            copy["encoding"][field] = encoding;
        }
        Ok(Some(json!({name: copy})))
    }

    fn follow(&self, value: &'a Value) -> Result<&'a Value, SkipReason> {
        let followed = self.specification.follow(value);
        followed.map_err(SkipReason::Reference)
    }
}

/// The parameters of an operation, and those of its entry of `paths` that it doesn't replace.
fn declared_parameters<'a>(
    specification: &'a Specification,
    item: &'a Value,
    definition: &'a Value,
) -> Result<Vec<&'a Value>, SkipReason> {
    let own = list(&definition["parameters"]);
    let (mut all, mut seen) = (Vec::new(), HashSet::new());
    for declared in own.iter().chain(list(&item["parameters"])) {
        let declared = specification
            .follow(declared)
            .map_err(SkipReason::Reference)?;
        if seen.insert((declared["in"].as_str(), declared["name"].as_str())) {
            all.push(declared);
        }
    }
    Ok(all)
}

pub fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Some descriptions tell operations apart by a fixed query, as in `/responses?beta=true`, or by a
/// fragment, as in `/files/{id}#add_link`. A fragment is never sent.
fn path_and_query(written: &str) -> (&str, &str) {
    let target = written.split_once('#').map_or(written, |(start, _)| start);
    target.split_once('?').unwrap_or((target, ""))
}

/// The plugin puts the route's path before a tool's, unless that starts with it. So the tools keep
/// working if the route gets another path, and only such a path needs the prefix.
fn tool_path(route_path: &str, path: &str) -> String {
    let prefix = route_path.trim_end_matches('/');
    match path.strip_prefix(prefix) {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => format!("{prefix}{path}"),
        _ => path.to_owned(),
    }
}

fn query_values(text: &str) -> Result<Value, SkipReason> {
    if text.contains('{') {
        return Err(SkipReason::QueryTemplate);
    }

    let mut values = BTreeMap::<_, Vec<_>>::new();
    for (name, value) in query::raw_arguments(text) {
        let value = query::decode(value.unwrap_or_default());
        values.entry(query::decode(name)).or_default().push(value);
    }
    Ok(json!(values))
}

/// Whether a model should set a parameter. Credentials come from the client or from plugins, and
/// the body decides its own type.
fn is_argument(declared: &Value, path: &str) -> bool {
    let name = declared["name"].as_str().unwrap_or_default();
    match declared["in"].as_str() {
        Some("header") => {
            !is_reserved_header(name.as_bytes()) && !name.eq_ignore_ascii_case("content-type")
        }
        Some("path") => path.contains(&format!("{{{name}}}")),
        _ => true,
    }
}

/// Descriptions that are written by hand often lack the parameter for a `{name}` in the path.
fn add_undeclared_placeholders(
    path: &str,
    parameters: &mut Vec<Value>,
    copier: &mut SchemaCopier,
) -> Result<(), SkipReason> {
    let parts = path.split('{').skip(1);
    for (name, _) in parts.filter_map(|part| part.split_once('}')) {
        let mut declared = parameters.iter();
        if !declared.any(|each| each["in"] == "path" && each["name"] == name) {
            let parameter =
                json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}});
            copier.count(parameter.to_string().len())?;
            parameters.push(parameter);
        }
    }
    Ok(())
}

/// How many objects and lists a value has within each other. Only fixed values, such as a
/// `default`, can make a tool deep.
fn levels(value: &Value) -> usize {
    match value {
        Value::Object(fields) => 1 + fields.values().map(levels).max().unwrap_or(0),
        Value::Array(items) => 1 + items.iter().map(levels).max().unwrap_or(0),
        _ => 0,
    }
}
