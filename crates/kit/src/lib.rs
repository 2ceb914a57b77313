//! What several plugins share.

pub mod auth;
pub mod cloud_functions;
pub mod durations;
pub mod form;
pub mod form_part;
pub mod gzip;
pub mod limits;
pub mod llm_usage;
pub mod logs;
pub mod mcp_approval;
pub mod mcp_call;
pub mod mcp_user;
pub mod media_type;
pub mod page;
pub mod pattern;
pub mod redis_options;
pub mod replace_response;
pub mod request_json;
pub mod request_variables;
pub mod seal;
pub mod stored_session;
pub mod stored_value;
pub mod tracing;
pub mod transform;
pub mod undeclared_json;
pub mod usage;
pub mod worker_cache;

pub use schema::json_value;

pub use troop_plugin::exchange::hooks::CacheHit;
