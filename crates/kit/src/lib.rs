//! What several plugins share.
//!
//! | module | contents |
//! |---|---|
//! | [`auth`] | authentication plugins: consumers, identity headers, credentials, tokens |
//! | [`durations`] | durations in configurations |
//! | [`form`] | request bodies with named fields |
//! | [`form_part`] | how upstreams read a part of a multipart form |
//! | [`gzip`] | compressed bodies |
//! | [`json_value`] | JSON in which a repeated name gets its last value |
//! | [`limits`] | rate-limiting plugins: identifiers of clients, keys of counters, shared limits |
//! | [`logs`] | log plugins: the log record of a request |
//! | [`mcp_call`] | an MCP message, for metrics and traces |
//! | [`media_type`] | media types of bodies and in configurations |
//! | [`pattern`] | regular expressions in configurations |
//! | [`redis_options`] | `redis` options of Kong Gateway Enterprise |
//! | [`replace_response`] | replaces responses in header filters |
//! | [`request_json`] | headers and parameters as JSON |
//! | [`request_variables`] | texts with variables such as `$host` |
//! | [`seal`] | encrypts what clients carry from node to node |
//! | [`tracing`] | tracing plugins: headers, servers |
//! | [`transform`] | transformer plugins: changes to headers, parameters and fields of bodies |
//! | [`worker_cache`] | results that each worker remembers |
//! | [`cloud_functions`] | plugins that call functions of cloud providers |
//! | [`llm_usage`] | what a request has cost |

pub mod auth;
pub mod cloud_functions;
pub mod durations;
pub mod form;
pub mod form_part;
pub mod gzip;
pub mod limits;
pub mod llm_usage;
pub mod logs;
pub mod mcp_call;
pub mod media_type;
pub mod pattern;
pub mod redis_options;
pub mod replace_response;
pub mod request_json;
pub mod request_variables;
pub mod seal;
pub mod tracing;
pub mod transform;
pub mod worker_cache;

pub use schema::json_value;

/// A request has this in [`Exchange::shared`](troop_plugin::Exchange::shared) if its response is
/// from a cache.
#[derive(Default)]
pub struct CacheHit;
