//! What a plugin is, and what it works on.
//!
//! A plugin is a type that implements [`Plugin`]. It has a configuration with `#[derive(Record)]`,
//! a name, a priority, its phases, and a method for each of them. These methods get an
//! [`Exchange`], which is a request with its response, and can end it with a [`Reply`].

pub use troop_plugin::{
    ALL_PROTOCOLS, AccessPreview, AccessTerms, AccessTermsOf, AdmissionCheck, ClientTermsOf,
    ConfigView, ConsumerAdmission, Descriptor, EmptyConfig, Env, Exchange, GENERATED,
    HTTP_PROTOCOLS, Instance, LOG_RECORDS, PhaseResult, Phases, Plugin, PluginEndpoints,
    PluginProperties, Purpose, Reply, RequestState, RouteClient, Scopes, SecretError, Services,
    now, unix_now,
};

/// Endpoints that plugins add to the Admin API.
pub mod endpoint {
    pub use troop_plugin::endpoint::{
        EndpointHandler, EndpointRequest, EndpointResponse, EndpointResult, PluginEndpoint,
        PluginEndpoints, SendToNodes,
    };
}

/// Fields that entities only have in Kong Enterprise.
pub mod enterprise {
    pub use troop_plugin::enterprise::{
        CLOUD_AUTHENTICATION, EnterpriseOptions, PRINCIPALS, remove_enterprise_fields,
    };
}

/// All entities: those of the gateway, from `model`, and those of plugins.
pub mod entities {
    pub use troop_plugin::entities::{
        ENTITIES, adjust_custom_plugin, built_in_config, entity, is_custom_plugin, schema_named,
        set_release_start,
    };
}

/// A request and its response, as plugins see them.
pub mod exchange {
    pub use troop_plugin::exchange::{
        AcceptedCredential, Attempt, Authenticated, Captures, ClientInfo, ClientTls, Credential,
        CredentialLocation, Delivery, EntityRef, Exchange, ForwardedHeaders, GatewayError,
        MessageSizes, RequestId, RequestState, ResponseSource, Timing, UpstreamOptions,
        UpstreamProxy, UpstreamRequest, client_network, host_with_port,
    };

    /// How a plugin takes part in attempts and streamed responses.
    pub mod hooks {
        pub use troop_plugin::exchange::hooks::{
            BufferedTrailers, Deadlines, Failover, PinnedTarget, ProxyHooks, UpstreamOutcome,
        };
    }
}

/// The headers that tell an upstream or a function about the client.
pub mod forwarded {
    pub use troop_plugin::forwarded::{
        FieldWriter, field, forwarded_headers, is_forwarded, is_forwarded_tls, uses_tls,
        without_port, write_forwarded,
    };
}

/// How a configuration finds consumers and groups, or checks them.
pub mod identity {
    pub use troop_plugin::identity::{GroupRules, Identification};
}

/// Requests that a plugin sends to a route of this gateway.
pub mod inner {
    pub use troop_plugin::inner::{
        InnerError, InnerResponse, InnerResult, InnerRouting, InnerSender, IsInner, LaterPlugins,
        MirroredRequest, PluginRoute, Respond, Responder, RouteHandle, SendsInner, announce,
        passed_plugins, register, respond_after_access, sender,
    };
}

/// What a plugin has seen on its routes, for an endpoint of the Admin API and for alerts.
pub mod inspection {
    pub use troop_plugin::inspection::{
        InspectedRoutes, LintRoutes, RouteInspection, RouteProblem, RouteProblemKind,
    };
}

/// Plugin instances with a common, object-safe interface, and descriptions of plugins.
pub mod instance {
    pub use troop_plugin::instance::{Descriptor, Instance};
}

/// Which consumers have nearly used up a limit of tokens, costs or calls.
pub mod limit_peaks {
    pub use troop_plugin::limit_peaks::{LimitPeak, LimitPeaks, LimitUse, NEAR, PeakReporter};
}

/// The limits of a plugin in a common form, so that they can be tried on past requests.
pub mod limits {
    pub use troop_plugin::limits::{LimitedClient, RequestLimits, RequestsByMinute, WindowLimit};
}

/// What a plugin tells `troop config lint` about its configuration.
pub mod lint {
    pub use troop_plugin::lint::{Mistake, Templates};
}

/// How lists of plugins, such as the console's, show a plugin.
pub mod listing {
    pub use troop_plugin::listing::Listing;
}

/// Formats of access logs, in the syntax of nginx's `log_format`.
pub mod log_format {
    pub use troop_plugin::log_format::LogFormat;
}

/// Handles panics of plugins: they affect one request, never a worker.
pub mod panics {
    pub use troop_plugin::panics::{counts, guard, guard_sync};
}

/// All plugins of this program: those of its `Bundle`, and those that users add.
pub mod registry {
    pub use troop_plugin::registry::{
        Bundle, LuaLoader, MISSING_ENTERPRISE, MISSING_OPEN_SOURCE, OPEN_SOURCE, PLUGINS, SIMILAR,
        UnavailablePlugin, add, grows_since_creation, included, is_replaced, load_custom, lua,
        plugin, shared_route, similar, unavailable,
    };
}

/// Facts that a plugin declares about itself.
pub mod properties {
    pub use troop_plugin::properties::PluginProperties;
}

/// The gateway's own responses.
pub mod reply {
    pub use troop_plugin::reply::{
        FailureKind, Reply, ReplyBody, ServiceResponse, default_message,
    };
}

/// What a plugin's configuration does, in a few words for lists.
pub mod summary {
    pub use troop_plugin::summary::{of, of_fields};
}

/// What unit tests of plugins need: a validated configuration, a request without a server,
/// a runtime.
pub mod testing {
    pub use troop_plugin::testing::{
        TestConfig, chunks, consumer, env, exchange, exchange_with_body, hs256, message, mutations,
        nothing, plugin, plugin_with, rejected_config, route, row, run, service, validated, values,
        via,
    };
}

/// Records how long the plugins of a request take, for tracing.
pub mod timed {
    pub use troop_plugin::timed::{PluginRun, PluginRuns};
}

/// Replaces a configuration that this node cannot use.
pub mod unusable {
    pub use troop_plugin::unusable::{
        NoConfig, PluginProblem, PluginProblems, UNKNOWN, UnusablePlugin, WITH_CONSUMER, rejection,
    };
}

/// Removes unverified credentials.
pub mod unverified {
    pub use troop_plugin::unverified::credential;
}

/// nginx's variables, as far as Troop has them.
pub mod variables {
    pub use troop_plugin::variables::{Variable, VariableSource, decode_user_and_password};
}
