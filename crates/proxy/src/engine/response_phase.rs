//! The `response` phase, for plugins that wait before the client gets a response. Most of them need
//! all of it. The others get it afterwards, with a body that may still be arriving.

use std::pin::pin;

use troop_http::buffers::MemoryScope;
use troop_http::{Body, BodyError};
use troop_plugin::exchange::hooks::{BodyAbort, BufferedTrailers};
use troop_plugin::inner::Responder;
use troop_plugin::reply::ReplyBody;
use troop_plugin::{Exchange, Instance, Phases, Reply};

use crate::engine::{ErrorReply, ProxyEngine, ResponseOrigin, access, memory, response_headers};
use crate::handler::ExchangeEnd;

/// Maximum size of a buffered body, in bytes. Larger ones are streamed.
const MAX_BODY: usize = 1 << 20;

impl ProxyEngine {
    /// Runs the phase. `Err` replaces the response.
    pub(super) async fn response_phase(
        &self,
        x: &mut Exchange,
        answered: &mut ResponseOrigin,
    ) -> Result<(), ErrorReply> {
        let result = self.run_after_attempt(x).await;
        result.inspect_err(|_| *answered = ResponseOrigin::GatewayAfterAttempt)
    }

    async fn run_after_attempt(&self, x: &mut Exchange) -> Result<(), ErrorReply> {
        if needs_whole_response(x) {
            response_headers::remove_internal(x, &self.options.added);
            buffer(x).await?;
            run_plugins(x, needs_response).await?;
        }

        if x.plugins.iter().any(streams_response) {
            let was_buffered = !matches!(x.response.body, Body::Stream(_));
            run_plugins(x, |instance, _| streams_response(instance)).await?;

            // The filters of the plugins that have asked for the whole body still need it.
            if was_buffered && needs_whole_response(x) {
                buffer(x).await?;
            }
        }
        Ok(())
    }

    /// Lets a plugin respond in place of the upstream. Unless that is an error, the plugins that
    /// stream responses get it. `Err` is the response.
    pub(super) async fn respond_and_stream(
        &self,
        x: &mut Exchange,
        responder: Responder,
    ) -> Result<(), ErrorReply> {
        let Err(response) = access::respond(x, responder).await else {
            return Ok(());
        };
        if response.reply.status >= 400 || !x.plugins.iter().any(streams_response) {
            return Err(response);
        }

        if response.reply.body != ReplyBody::InPlace {
            self.render(x, response);
        }
        run_plugins(x, |instance, _| streams_response(instance)).await?;
        Err(Reply::in_place(x).into())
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

/// Whether a plugin needs all of the response, and can get it.
fn needs_whole_response(x: &Exchange) -> bool {
    // Buffering would stall the streams of gRPC, and lose its trailers.
    let content_type = x.response.headers.get("content-type").unwrap_or_default();
    let is_streamed_call = content_type.starts_with(b"application/grpc")
        && !x.hooks.as_ref().is_some_and(|hooks| hooks.buffers_call);
    if x.response.tunnel.is_some() || is_streamed_call {
        return false;
    }

    let options = x.upstream.options.as_ref();
    options.is_some_and(|options| options.buffers_response)
        || x.plugins.iter().any(|instance| needs_response(instance, x))
}

/// Reads the response's body, unless it is too large.
async fn buffer(x: &mut Exchange) -> Result<(), ErrorReply> {
    let share = memory::share(x);
    let scope = MemoryScope::new(&share);
    let read = memory::within(&scope, pin!(x.response.body.buffer_response(MAX_BODY))).await;

    match read {
        Ok(None) => {}
        Ok(Some(trailers)) => x.shared::<BufferedTrailers>().0 = trailers,
        Err(BodyError::NoMemory) => return Err(memory::reject(x, None).into()),
        Err(error) => {
            let request_id = x.request_id.as_str();
            tracing::warn!(%error, request_id, "upstream response failed");
            x.upstream.has_aborted = BodyAbort::of(x).is_none()
                && ExchangeEnd::after(&error) == ExchangeEnd::UpstreamGone;
            return Err(ErrorReply::proxy(Reply::status(502)));
        }
    }
    Ok(())
}

/// Runs the phase of the plugins that are `wanted`, until one of them replaces the response.
async fn run_plugins(
    x: &mut Exchange,
    wanted: fn(&Instance, &Exchange) -> bool,
) -> Result<(), ErrorReply> {
    // by index, so that the log phase finds the plugins if the client leaves meanwhile
    for at in 0..x.plugins.len() {
        if !wanted(&x.plugins[at], x) {
            continue;
        }

        let (instance, share) = (x.plugins[at].clone(), memory::share(x));
        let scope = MemoryScope::new(&share);
        let result = memory::within(&scope, pin!(instance.response(x))).await;
        memory::count_body(&scope, &mut x.response.body);
        if scope.was_refused() {
            return Err(memory::reject_for(x, &instance));
        }
        result.map_err(|reply| ErrorReply::of_plugin(reply, &instance))?;
    }
    Ok(())
}

fn needs_response(instance: &Instance, x: &Exchange) -> bool {
    instance.phases.has(Phases::RESPONSE)
        && !streams_response(instance)
        && instance.needs_response(x)
}

fn streams_response(instance: &Instance) -> bool {
    instance.descriptor.properties.streams_responses()
}
