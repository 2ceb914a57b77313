//! The `response` phase, for plugins that need the whole response of an upstream.

use std::pin::pin;

use troop_http::BodyError;
use troop_http::buffers::MemoryScope;
use troop_plugin::exchange::hooks::BufferedTrailers;
use troop_plugin::{Exchange, Instance, Phases, Reply};

use crate::engine::{ErrorReply, ProxyEngine, ResponseOrigin, memory, response_headers};
use crate::handler::ExchangeEnd;

/// Maximum size of a buffered body, in bytes. Larger ones are streamed.
const MAX_BODY: usize = 1 << 20;

impl ProxyEngine {
    /// Buffers the response and runs the phase. `Err` replaces the response.
    pub(super) async fn response_phase(
        &self,
        x: &mut Exchange,
        answered: &mut ResponseOrigin,
    ) -> Result<(), ErrorReply> {
        let content_type = x.response.headers.get("content-type").unwrap_or_default();
        // buffering would stall the streams of gRPC, and lose its trailers
        let is_streamed_call = content_type.starts_with(b"application/grpc")
            && !x.hooks.as_ref().is_some_and(|hooks| hooks.buffers_call);
        if x.response.tunnel.is_some() || is_streamed_call {
            return Ok(());
        }
        let options = x.upstream.options.as_ref();
        let is_needed = options.is_some_and(|options| options.buffers_response)
            || x.plugins.iter().any(|instance| needs_response(instance, x));
        if !is_needed {
            return Ok(());
        }
        response_headers::remove_internal(x, &self.options.added);

        let share = memory::share(x);
        let scope = MemoryScope::new(&share);
        let read = memory::within(&scope, pin!(x.response.body.buffer_response(MAX_BODY))).await;
        match read {
            Ok(None) => {}
            Ok(Some(trailers)) => x.shared::<BufferedTrailers>().0 = trailers,
            Err(BodyError::NoMemory) => {
                *answered = ResponseOrigin::GatewayAfterAttempt;
                return Err(memory::reject(x, None).into());
            }
            Err(error) => {
                let request_id = x.request_id.as_str();
                tracing::warn!(%error, request_id, "upstream response failed");
                x.upstream.has_aborted = ExchangeEnd::after(&error) == ExchangeEnd::UpstreamGone;
                *answered = ResponseOrigin::GatewayAfterAttempt;
                return Err(ErrorReply::proxy(Reply::status(502)));
            }
        }

        // by index, so that the log phase finds the plugins if the client leaves meanwhile
        for at in 0..x.plugins.len() {
            let instance = x.plugins[at].clone();
            if !needs_response(&instance, x) {
                continue;
            }

            let mut result = memory::within(&scope, pin!(instance.response(x))).await;
            memory::count_body(&scope, &mut x.response.body);
            if scope.was_refused() {
                result = Err(memory::reject(x, Some(instance.descriptor.name)));
            }
            if let Err(reply) = result {
                *answered = ResponseOrigin::GatewayAfterAttempt;
                return Err(ErrorReply::of_plugin(reply, &instance));
            }
        }
        Ok(())
    }

    /// Runs the phase for the response of a service that a plugin has called.
    pub(super) async fn after_service(&self, x: &mut Exchange, origin: &mut ResponseOrigin) {
        if let Err(failed) = self.response_phase(x, origin).await {
            *origin = ResponseOrigin::Gateway;
            x.error = failed.error();
            self.render(x, failed);
        }
    }
}

fn needs_response(instance: &Instance, x: &Exchange) -> bool {
    instance.phases.has(Phases::RESPONSE) && instance.needs_response(x)
}
