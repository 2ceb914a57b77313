//! Which API a request is for, and which targets can serve it.

use serde_json::{Value, json};
use troop_http::query;
use troop_plugin::{Exchange, Reply};

use super::{ModelProxy, ProxyTarget};
use crate::kit::llm::convert::ApiFormat;
use crate::kit::llm::endpoint::{
    ModelEndpoint, ModelLookup, ModelOperation, is_from_anthropic_client,
};
use crate::kit::llm::rejection;
use crate::kit::llm::request::ModelRequest;
use crate::kit::llm::target::ModelTarget;

impl ProxyTarget {
    /// The name by which clients ask for it. `None` if they can name any model.
    fn name(&self) -> Option<&str> {
        self.alias.as_deref().or(self.target.model.name.as_deref())
    }

    /// Whether this is what the client has asked for, and not only a fallback.
    pub(super) fn is_named_by(&self, request: &ModelRequest) -> bool {
        self.name().is_none() || self.name() == request.model.as_deref()
    }
}

impl ModelProxy {
    /// If all targets have one route type, any path will do. Otherwise, the path chooses.
    pub(super) fn endpoint(&self, x: &Exchange) -> Result<ModelEndpoint, Reply> {
        let default = self.target(0).client;
        let has_one_type = self
            .targets
            .iter()
            .all(|other| other.target.client == default);
        let is_served = |format| self.targets.iter().any(|other| other.target.serves(format));

        match ModelEndpoint::of_path(&x.path) {
            Some(named) if named.operation != ModelOperation::Generate || !has_one_type => {
                is_served(named.format).then_some(named)
            }
            Some(named) if is_from_anthropic_client(x) && is_served(named.format) => Some(named),
            _ => has_one_type.then_some(ModelEndpoint::generating(default)),
        }
        .ok_or_else(|| rejection(404, "no model of this route serves this endpoint"))
    }

    /// The targets that can serve the requested API and model. There is at least one.
    pub(super) fn candidates(&self, request: &ModelRequest) -> Result<Vec<usize>, Reply> {
        let with_alias = |alias: Option<&str>| -> Vec<usize> {
            let all = 0..self.targets.len();
            all.filter(|at| self.targets[*at].alias.as_deref() == alias)
                .filter(|at| self.target(*at).serves(request.endpoint.format))
                .collect()
        };

        let requested = request.model.as_deref();
        let aliased = with_alias(requested);
        if requested.is_some() && !aliased.is_empty() {
            return Ok(aliased);
        }

        let mut found = with_alias(None);
        let is_known = (found.iter()).any(|at| self.target(*at).model.name.as_deref() == requested);
        found.retain(|at| {
            let ModelTarget {
                model, preserves, ..
            } = self.target(*at);
            *preserves
                || match requested {
                    Some(_) => is_known || model.name.is_none(),
                    // A deployment has a model.
                    None => model.name.is_some() || model.provider == "azure",
                }
        });
        if found.is_empty() {
            return Err(self.reject_model(request));
        }
        Ok(found)
    }

    fn reject_model(&self, request: &ModelRequest) -> Reply {
        if request.model.is_none() {
            return rejection(
                400,
                "model parameter not found in request, nor in gateway configuration",
            );
        }

        let names = self.model_names(Some(request.endpoint.format));
        let names: Vec<&str> = names.into_iter().map(|(name, _)| name).collect();
        rejection(
            400,
            &format!("cannot use own model - must be: {}", names.join(", ")),
        )
    }

    /// The names that clients can use in this format or in any, in order, each with a provider.
    fn model_names(&self, format: Option<ApiFormat>) -> Vec<(&str, &str)> {
        let mut names = Vec::new();
        for entry in &self.targets {
            if format.is_none_or(|format| entry.target.serves(format)) {
                names.extend(entry.name().map(|name| (name, entry.target.model.provider)));
            }
        }
        names.sort_unstable();
        names.dedup_by_key(|(name, _)| *name);
        names
    }

    /// Responds to `GET /models` from the configuration, as the providers' own lists have models
    /// that clients can't use here.
    pub(super) fn list_models(&self, lookup: ModelLookup<'_>, format: ApiFormat) -> Reply {
        let is_anthropic = format == ApiFormat::Messages;
        let models = self.model_names(is_anthropic.then_some(format));

        // The gateway doesn't know when a model was released.
        let describe = |(name, provider): &(&str, &str)| match is_anthropic {
            true => json!({"type": "model", "id": name, "display_name": name,
                "created_at": "1970-01-01T00:00:00Z", "lifecycle": "active"}),
            false => json!({"object": "model", "id": name, "owned_by": provider, "created": 0}),
        };

        if let ModelLookup::One(name) = lookup {
            let name = query::decode(name);
            return match models.iter().find(|model| model.0 == name) {
                Some(model) => Reply::json(200, &describe(model)),
                None => rejection(404, "this route has no such model"),
            };
        }

        let data: Vec<Value> = models.iter().map(describe).collect();
        let [first, last] = [models.first(), models.last()].map(|model| model.map(|model| model.0));
        let list = match is_anthropic {
            true => json!({"data": data, "has_more": false, "first_id": first, "last_id": last}),
            false => json!({"object": "list", "data": data}),
        };
        Reply::json(200, &list)
    }
}
