//! The operations of an OpenAPI specification.

use std::borrow::Cow;

use regex::Regex;
use schema::json_value;
use serde_json::Value;
use troop_base::yaml;
use troop_http::path::{normalize, without_parameters};
use troop_http::percent;

use crate::short_booleans;

/// Maximum number of references to follow from one to the next.
const MAX_REFERENCES: usize = 20;
/// Maximum number of values in a specification.
const MAX_VALUES: usize = 1_000_000;

pub struct Specification {
    document: Value,
    /// Those with fewer parameters come first: `/pets/mine` before `/pets/{id}`.
    paths: Vec<PathTemplate>,
}

/// A path such as `/pets/{id}`.
pub struct PathTemplate {
    /// As in the specification.
    pub key: String,
    segments: Vec<Segment>,
}

enum Segment {
    Text(String),
    /// Parameters and other text, such as `{name}.json`.
    Mixed(Regex, Vec<String>),
    /// A parameter.
    Any(String),
}

impl Segment {
    fn new(text: &str) -> Self {
        if !text.contains('{') {
            return Self::Text(text.to_owned());
        }
        let parameter = text.strip_prefix('{').and_then(|t| t.strip_suffix('}'));
        if let Some(name) = parameter.filter(|name| !name.contains(['{', '}'])) {
            return Self::Any(name.to_owned());
        }
        let (mut pattern, mut rest, mut names) = (String::from("^"), text, Vec::new());
        while let Some((before, (name, after))) = rest
            .split_once('{')
            .and_then(|(before, inside)| Some((before, inside.split_once('}')?)))
        {
            pattern.push_str(&regex::escape(before));
            pattern.push_str("(.+)");
            names.push(name.to_owned());
            rest = after;
        }
        pattern.push_str(&regex::escape(rest));
        pattern.push('$');
        match Regex::new(&pattern) {
            Ok(regex) if !names.is_empty() => Self::Mixed(regex, names),
            _ => Self::Text(text.to_owned()),
        }
    }

    fn matches(&self, text: &str) -> bool {
        match self {
            Self::Text(expected) => expected == text,
            Self::Mixed(regex, _) => regex.is_match(text),
            Self::Any(_) => !text.is_empty(),
        }
    }

    /// The text in a spelling that matches, if there is one apart from case and percent-encoding.
    fn respell<'a>(&'a self, text: &'a str) -> Option<Cow<'a, str>> {
        if self.matches(text) {
            return Some(text.into());
        }
        let decoded = percent::decode(text.as_bytes());
        if let Self::Text(expected) = self {
            let is_same = decoded.eq_ignore_ascii_case(expected.as_bytes());
            return is_same.then_some(Cow::Borrowed(expected.as_str()));
        }
        let decoded = String::from_utf8_lossy(&decoded).into_owned();
        let lower = decoded.to_ascii_lowercase();
        let found = [decoded, lower].into_iter().find(|text| self.matches(text));
        found.map(Cow::Owned)
    }

    /// Rank of the segment: precise ones come first.
    fn rank(&self) -> u8 {
        match self {
            Self::Text(_) => 0,
            Self::Mixed(..) => 1,
            Self::Any(_) => 2,
        }
    }
}

impl PathTemplate {
    fn new(key: &str) -> Self {
        Self {
            segments: key.split('/').map(Segment::new).collect(),
            key: key.to_owned(),
        }
    }

    fn matches(&self, segments: &[&str]) -> bool {
        self.segments.len() == segments.len()
            && self
                .segments
                .iter()
                .zip(segments)
                .all(|(segment, text)| segment.matches(text))
    }

    /// The segments without the empty ones around slashes at the start and the end.
    fn named_segments(&self) -> impl Iterator<Item = &Segment> {
        let segments = self.segments.iter();
        segments.filter(|segment| !matches!(segment, Segment::Text(text) if text.is_empty()))
    }

    /// Greater for templates with more fixed text.
    fn precision(&self) -> [usize; 2] {
        [0, 1].map(|rank| self.named_segments().filter(|s| s.rank() == rank).count())
    }

    /// A path with these non-empty segments in a spelling that matches, if there is one.
    fn respell(&self, texts: &[&str]) -> Option<String> {
        if self.named_segments().count() != texts.len() {
            return None;
        }
        let mut path = String::new();
        for (segment, text) in self.named_segments().zip(texts) {
            let text = segment.respell(text)?;
            path.push('/');
            path.push_str(&text);
        }
        Some(path)
    }

    /// Names and values of the parameters in a path that matches.
    pub fn parameters(&self, path: &str) -> Vec<(String, String)> {
        let mut found = Vec::new();
        for (segment, text) in self.segments.iter().zip(path.split('/')) {
            match segment {
                Segment::Text(_) => {}
                Segment::Any(name) => found.push((name.clone(), text.to_owned())),
                Segment::Mixed(regex, names) => {
                    let captures = regex.captures(text).into_iter();
                    let values = captures.flat_map(|found| {
                        let values: Vec<_> = found.iter().skip(1).flatten().collect();
                        values
                    });
                    for (name, value) in names.iter().zip(values) {
                        found.push((name.clone(), value.as_str().to_owned()));
                    }
                }
            }
        }
        found
    }
}

/// The templates that a path matches, the most precise one first, and their positions.
pub fn matching<'t>(
    templates: &'t [PathTemplate],
    path: &str,
) -> impl Iterator<Item = (usize, &'t PathTemplate)> {
    let segments: Vec<_> = path.split('/').collect();
    let templates = templates.iter().enumerate();
    templates.filter(move |(_, template)| template.matches(&segments))
}

/// The templates more precise than `exact` that a normalized path only matches for services that
/// ignore case, percent-encoding, `;parameters` or a trailing slash. Returns their positions, and
/// the path as each of them spells it.
pub fn matching_leniently(
    templates: &[PathTemplate],
    exact: &PathTemplate,
    path: &str,
) -> Vec<(usize, String)> {
    let plain = without_parameters(path);
    let with_slashes = plain.contains("%2F").then(|| plain.replace("%2F", "/"));
    let sent: Vec<_> = path.split('/').collect();
    let precision = exact.precision();
    let mut found = Vec::new();
    for reading in [Some(plain), with_slashes].into_iter().flatten() {
        let texts: Vec<_> = reading.split('/').filter(|text| !text.is_empty()).collect();
        for (at, template) in templates.iter().enumerate() {
            if let Some(spelled) = template.respell(&texts)
                && template.precision() > precision
                && !template.matches(&sent)
            {
                found.push((at, spelled));
            }
        }
    }
    found
}

/// A key in `responses`. Precise ones come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StatusCode {
    One(u16),
    /// `4XX`: the first digit.
    Class(u16),
    /// `default`
    Other,
}

impl StatusCode {
    fn parse(key: &str) -> Option<Self> {
        if key == "default" {
            return Some(Self::Other);
        }
        if let [digit @ b'2'..=b'5', b'X' | b'x', b'X' | b'x'] = key.as_bytes() {
            return Some(Self::Class((digit - b'0').into()));
        }
        let status = key.parse().ok()?;
        (200..=599).contains(&status).then_some(Self::One(status))
    }

    /// The status code if the client doesn't ask for one.
    pub fn first(self) -> u16 {
        match self {
            Self::One(status) => status,
            Self::Class(digit) => 100 * digit,
            Self::Other => 200,
        }
    }

    pub fn includes(self, status: u16) -> bool {
        match self {
            Self::One(one) => one == status,
            Self::Class(digit) => status / 100 == digit,
            Self::Other => (200..=599).contains(&status),
        }
    }
}

/// An operation of a specification.
pub struct Operation<'a> {
    pub specification: &'a Specification,
    pub value: &'a Value,
}

impl Specification {
    /// Reads JSON, or YAML 1.1 like Kong's plugins, for which `required: yes` is true, and
    /// `enum: [Y, N]` has strings.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut specification = Self::parse_with(text, yaml::scalar::plain_as_in_kong)?;
        if short_booleans::may_have_any(&specification.document) {
            let strict = Self::read(text, yaml::scalar::plain)?;
            short_booleans::restore(&mut specification.document, &strict);
        }
        Ok(specification)
    }

    /// Reads a description that is only converted, in JSON or in YAML 1.2, where the country `NO`
    /// is a string. It has no [`Specification::paths`], whose patterns are costly, and the limit of
    /// values applies to JSON too. The configurations of plugins were stored without that limit.
    pub fn parse_for_conversion(text: &str) -> Result<Self, String> {
        if text.trim_start().starts_with(['{', '[']) && count_json_values(text) > MAX_VALUES {
            return Err(format!("the description has more than {MAX_VALUES} values"));
        }

        Ok(Self {
            document: Self::read(text, yaml::scalar::plain_1_2)?,
            paths: Vec::new(),
        })
    }

    fn read(text: &str, plain: yaml::PlainScalars) -> Result<Value, String> {
        let document: Value = match json_value::parse(text) {
            Ok(document) => document,
            Err(_) => {
                yaml::parse_with(text, MAX_VALUES, MAX_VALUES, plain)
                    .map_err(|error| format!("neither JSON nor YAML: {error}"))?
                    .value
            }
        };
        if document["openapi"].is_null() && document["swagger"].is_null() {
            return Err("not an OpenAPI specification: 'openapi' or 'swagger' is missing".into());
        }
        if !document["paths"].is_object() {
            return Err("the specification has no paths".into());
        }
        Ok(document)
    }

    fn parse_with(text: &str, plain: yaml::PlainScalars) -> Result<Self, String> {
        let document = Self::read(text, plain)?;
        let paths = document["paths"].as_object().into_iter().flatten();
        let paths = paths.map(|(key, _)| key).filter(|key| key.starts_with('/'));
        let mut paths: Vec<_> = paths.map(|key| PathTemplate::new(key)).collect();
        paths.sort_by_cached_key(|path| {
            let ranks = path.segments.iter().map(Segment::rank);
            ranks.collect::<Vec<_>>()
        });
        Ok(Self { document, paths })
    }

    pub fn document(&self) -> &Value {
        &self.document
    }

    /// Only keeps the paths.
    pub fn into_paths(self) -> Vec<PathTemplate> {
        self.paths
    }

    pub fn paths(&self) -> &[PathTemplate] {
        &self.paths
    }

    /// What the paths of requests start with: nothing, or with `included`, `custom` or the paths of
    /// the specification's servers. Without a slash at the end.
    pub fn base_paths(&self, included: bool, custom: Option<&str>) -> Vec<String> {
        match (included, custom) {
            (false, _) => vec![String::new()],
            (true, Some(path)) => vec![path.trim_end_matches('/').to_owned()],
            (true, None) => self.server_paths(),
        }
    }

    fn server_paths(&self) -> Vec<String> {
        let base_path = self.document["basePath"].as_str();
        let servers = self.document["servers"].as_array();
        let mut paths: Vec<_> = servers
            .into_iter()
            .flatten()
            .filter_map(|server| Some(path_of_url(&server_url(server)?).to_owned()))
            .chain(base_path.map(str::to_owned))
            .map(|path| normalize(path.trim_end_matches('/')).into_owned())
            .map(|path| path.trim_end_matches('/').to_owned())
            .collect();
        if paths.is_empty() {
            paths.push(String::new());
        }
        paths
    }

    pub fn operation(&self, method: &str, path: &str) -> Option<Operation<'_>> {
        let method = method.to_ascii_lowercase();
        matching(&self.paths, path).find_map(|(_, template)| {
            let item = self.resolve(&self.document["paths"][&template.key]);
            let value = item
                .get(&method)
                .filter(|operation| operation.is_object())?;
            Some(Operation {
                specification: self,
                value,
            })
        })
    }

    /// Follows references (`$ref`) to the value itself. Null if they lead nowhere.
    pub fn resolve<'a>(&'a self, value: &'a Value) -> &'a Value {
        self.follow(value).unwrap_or(&Value::Null)
    }

    /// Like [`Specification::resolve`], but returns what is wrong with a reference.
    pub fn follow<'a>(&'a self, mut value: &'a Value) -> Result<&'a Value, String> {
        for _ in 0..MAX_REFERENCES {
            let Some(reference) = value.get("$ref").and_then(Value::as_str) else {
                return Ok(value);
            };
            value = self.find(reference)?;
        }
        Err("a reference leads back to itself".to_owned())
    }

    /// The value that a reference leads to, which can be a reference too.
    pub fn find(&self, reference: &str) -> Result<&Value, String> {
        let pointer = reference.strip_prefix('#').ok_or_else(|| {
            format!("references to other documents are not supported: '{reference}'")
        })?;
        let pointer = percent::decode(pointer.as_bytes());
        let found = self.document.pointer(&String::from_utf8_lossy(&pointer));
        found.ok_or_else(|| format!("there is no '{reference}'"))
    }

    /// The media types of all responses in OpenAPI 2.
    pub fn produces(&self) -> &Value {
        &self.document["produces"]
    }
}

/// Counts without parsing, which is what takes the memory. Each value but the outermost follows a
/// comma, or is the first of its object or array.
fn count_json_values(json: &str) -> usize {
    let (mut values, mut is_quoted, mut is_escaped, mut previous) = (1, false, false, 0);
    for byte in json.bytes().filter(|byte| !byte.is_ascii_whitespace()) {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = is_quoted,
            b'"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b',' | b'{' | b'[' => values += 1,
            b'}' | b']' if matches!(previous, b'{' | b'[') => values -= 1,
            _ => {}
        }
        previous = byte;
    }
    values
}

/// The URL of an entry of `servers`, with the defaults of its variables. It can be relative.
pub fn server_url(server: &Value) -> Option<String> {
    let mut url = server["url"].as_str()?.to_owned();
    for (name, variable) in server["variables"].as_object().into_iter().flatten() {
        let default = match &variable["default"] {
            // In YAML, a port often lacks the quotes that it should have.
            Value::Number(number) => number.to_string(),
            text => text.as_str().unwrap_or_default().to_owned(),
        };
        url = url.replace(&format!("{{{name}}}"), &default);
    }
    Some(url)
}

/// The path of an absolute or relative URL.
fn path_of_url(url: &str) -> &str {
    match url.split_once("://") {
        Some((_, rest)) => rest.find('/').map_or("", |at| &rest[at..]),
        None => url,
    }
}

impl<'a> Operation<'a> {
    /// The responses, sorted by status code.
    pub fn responses(&self) -> Vec<(StatusCode, &'a Value)> {
        let responses = self.value["responses"].as_object().into_iter().flatten();
        let mut responses: Vec<_> = responses
            .filter_map(|(key, response)| {
                Some((
                    StatusCode::parse(key)?,
                    self.specification.resolve(response),
                ))
            })
            .collect();
        responses.sort_by_key(|(code, _)| (*code == StatusCode::Other, code.first()));
        responses
    }
}

#[cfg(test)]
mod tests {
    use schema::json;

    use super::*;

    fn specification(document: &Value) -> Specification {
        Specification::parse(&document.to_string()).expect("a specification")
    }

    #[test]
    fn precise_paths_come_first() {
        let paths = json!({"/pets/{id}": {}, "/pets/mine": {}, "/pets/{id}.{type}": {}});
        let specification = specification(&json!({"openapi": "3.0.0", "paths": paths}));
        for (path, expected, parameters) in [
            ("/pets/mine", "/pets/mine", &[][..]),
            ("/pets/7", "/pets/{id}", &[("id", "7")]),
            (
                "/pets/a.b.json",
                "/pets/{id}.{type}",
                &[("id", "a.b"), ("type", "json")],
            ),
        ] {
            let (_, found) = matching(specification.paths(), path).next().expect(path);
            let parameters = parameters
                .iter()
                .map(|(n, v)| (n.to_string(), v.to_string()));
            assert_eq!(found.key, expected);
            assert_eq!(found.parameters(path), parameters.collect::<Vec<_>>());
        }
        for path in ["/pets", "/pets/", "/pets/7/toys"] {
            assert!(matching(specification.paths(), path).next().is_none());
        }
    }

    #[test]
    fn references_that_lead_nowhere_are_reported() {
        let specification = specification(&json!({"openapi": "3.0.0", "paths": {},
            "components": {"a b": {"$ref": "#/components/c"}, "c": 1,
                "d": {"$ref": "#/components/d"}}}));
        let follow = json!({"$ref": "#/components/a%20b"});
        assert_eq!(specification.follow(&follow), Ok(&json!(1)));
        for (reference, error) in [
            ("#/components/d", "leads back"),
            ("#/components/e", "there is no"),
            ("http://a.test/b.json#/c", "other documents"),
            ("b.yaml", "other documents"),
        ] {
            let found = specification
                .follow(&json!({"$ref": reference}))
                .unwrap_err();
            assert!(found.contains(error), "{reference}: {found}");
        }
    }
}
