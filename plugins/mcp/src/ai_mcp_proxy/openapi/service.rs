//! The service that a conversion results in.
//!
//! As a tree of values, a schema can take fifty times the memory of its text. So the service keeps
//! its tools as text, and those who write it parse one tool at a time.

use schema::{Value, json};

#[derive(Debug)]
pub struct ToolService {
    name: String,
    /// `None` if neither the options nor the description have an absolute URL.
    pub url: Option<String>,
    route_path: String,
    /// The entries of `tools`, as JSON.
    tools: Vec<String>,
}

impl ToolService {
    pub(super) fn new(
        name: String,
        url: Option<String>,
        route_path: String,
        tools: Vec<String>,
    ) -> Self {
        Self {
            name,
            url,
            route_path,
            tools,
        }
    }

    /// The entries of `tools`. Each is parsed when the iterator reaches it.
    pub fn tools(&self) -> impl Iterator<Item = Value> {
        let texts = self.tools.iter();
        texts.map(|text| schema::json_value::parse(text).expect("a value was written as this text"))
    }

    /// At least the number of objects in all tools, as braces in strings count too.
    pub fn object_count(&self) -> usize {
        let counts = self.tools.iter().map(|text| text.matches('{').count());
        counts.sum()
    }

    /// The service as in a declarative file, with these entries in `tools`.
    pub fn with_tools(&self, tools: impl IntoIterator<Item = Value>) -> Value {
        // This ACL allows everyone. But a route with an ACL rejects plain REST requests, which
        // could otherwise reach the operations that weren't chosen.
        let config = json!({"mode": "conversion-listener", "default_acl": [{"scope": "tools"}]});
        let mut service = json!({
            "name": self.name,
            "url": self.url,
            "routes": [{
                "name": format!("{}-mcp", self.name),
                "paths": [self.route_path],
                "plugins": [{"name": "ai-mcp-proxy", "config": config}],
            }],
        });

        // The macro would copy the tools.
        service["routes"][0]["plugins"][0]["config"]["tools"] = Value::from_iter(tools);
        service
    }
}
