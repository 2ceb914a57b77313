//! The rules of HTTPRoutes and GRPCRoutes.
//!
//! Enumerations are read as text, and rules and filters keep the names of their unknown fields. A
//! value or a field of a later version then only makes its own rule invalid.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::gateway::BackendRef;

pub type HttpRule = Rule<HttpMatch>;
pub type GrpcRule = Rule<GrpcMatch>;

/// The names of the fields that aren't known.
pub type UnknownFields = BTreeMap<String, IgnoredAny>;

/// A rule whose matches are of the type `M`.
#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, rename_all = "camelCase")]
pub struct Rule<M: Default> {
    /// It only lets other objects refer to the rule.
    pub name: Option<String>,
    pub matches: Box<[M]>,
    pub filters: Box<[Filter]>,
    pub backend_refs: Box<[FilteredBackend]>,
    pub timeouts: Option<Box<RuleTimeouts>>,
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct HttpMatch {
    pub path: PathMatch,
    pub method: Option<String>,
    pub headers: Box<[ValueMatch]>,
    pub query_params: Box<[ValueMatch]>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct PathMatch {
    /// `None` stands for `PathPrefix`.
    pub r#type: Option<String>,
    /// `None` stands for `/`.
    pub value: Option<String>,
}

/// A condition for a header or a query parameter.
#[derive(Clone, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct ValueMatch {
    /// `None` stands for `Exact`.
    pub r#type: Option<String>,
    pub name: String,
    pub value: String,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct GrpcMatch {
    pub method: MethodMatch,
    pub headers: Box<[ValueMatch]>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct MethodMatch {
    /// `None` stands for `Exact`.
    pub r#type: Option<String>,
    /// Empty for all services.
    pub service: String,
    /// Empty for all methods.
    pub method: String,
}

/// A backend, with the filters that only apply to its requests.
#[derive(Clone, Deserialize, PartialEq)]
pub struct FilteredBackend {
    #[serde(flatten)]
    pub backend: BackendRef,
    #[serde(default)]
    pub filters: Box<[Filter]>,
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct RuleTimeouts {
    pub request: Option<String>,
    pub backend_request: Option<String>,
}

/// A filter has the one field that belongs to its type.
#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, rename_all = "camelCase")]
pub struct Filter {
    pub r#type: String,
    pub request_header_modifier: Option<Box<HeaderModifier>>,
    pub response_header_modifier: Option<Box<HeaderModifier>>,
    pub request_mirror: Option<Box<RequestMirror>>,
    pub request_redirect: Option<Box<RequestRedirect>>,
    pub url_rewrite: Option<Box<UrlRewrite>>,
    pub cors: Option<Box<Cors>>,
    pub extension_ref: Option<Box<ExtensionRef>>,
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl Filter {
    /// How many of the fields that belong to a type are set.
    pub fn count_fields(&self) -> usize {
        let fields = [
            self.request_header_modifier.is_some(),
            self.response_header_modifier.is_some(),
            self.request_mirror.is_some(),
            self.request_redirect.is_some(),
            self.url_rewrite.is_some(),
            self.cors.is_some(),
            self.extension_ref.is_some(),
        ];
        fields.into_iter().filter(|is_set| *is_set).count()
    }
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct HeaderModifier {
    pub set: Vec<NamedValue>,
    pub add: Vec<NamedValue>,
    pub remove: Vec<String>,
}

#[derive(Clone, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct NamedValue {
    pub name: String,
    pub value: String,
}

#[derive(Clone, Deserialize, PartialEq)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RequestMirror {
    pub backend_ref: BackendRef,
    pub percent: Option<u32>,
    pub fraction: Option<Fraction>,
}

#[derive(Clone, Copy, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct Fraction {
    pub numerator: u32,
    /// `None` stands for 100.
    pub denominator: Option<u32>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct RequestRedirect {
    pub scheme: Option<String>,
    pub hostname: Option<String>,
    pub path: Option<PathModifier>,
    pub port: Option<u32>,
    /// `None` stands for 302.
    pub status_code: Option<u32>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct UrlRewrite {
    pub hostname: Option<String>,
    pub path: Option<PathModifier>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct PathModifier {
    pub r#type: String,
    pub replace_full_path: Option<String>,
    pub replace_prefix_match: Option<String>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Cors {
    pub allow_origins: Vec<String>,
    pub allow_credentials: bool,
    pub allow_methods: Vec<String>,
    pub allow_headers: Vec<String>,
    pub expose_headers: Vec<String>,
    /// In seconds. `None` stands for 5.
    pub max_age: Option<u32>,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct ExtensionRef {
    pub group: String,
    pub kind: String,
    pub name: String,
}
