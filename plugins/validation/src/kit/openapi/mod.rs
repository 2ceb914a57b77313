//! OpenAPI specifications. [`specification`] parses them, finds operations and follows references.
//!
//! | module | contents |
//! |---|---|
//! | [`parameter`] | parameters of requests |
//! | [`shape`] | converts texts to the JSON that a schema expects |

pub mod parameter;
pub mod shape;

pub use troop_json_schema::openapi as specification;
