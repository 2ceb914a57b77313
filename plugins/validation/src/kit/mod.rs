//! What only these plugins share.

pub mod openapi;

pub use troop_json_schema as json_schema;
