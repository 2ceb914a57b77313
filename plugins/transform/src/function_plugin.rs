//! Declares `pre-function` and `post-function`, which only differ in when they run.

/// Declares a plugin with code for each phase: its type, name, priority and title.
macro_rules! function_plugin {
    ($plugin:ident, $name:literal, $priority:literal, $title:literal) => {
        use std::sync::Arc;

        use bytes::Bytes;
        use rustls::sign::CertifiedKey;
        use schema::{Check, Field, Record, Violations};
        use serde::Deserialize;
        use troop_lua::phases::{LuaPhase, PhaseCode, PhaseSources};
        use troop_model::PluginRow;
        use troop_plugin::enterprise::EnterpriseOptions;
        use troop_plugin::lint::Mistake;
        use troop_plugin::listing::Listing;
        use troop_plugin::{
            ALL_PROTOCOLS, Env, Exchange, HTTP_PROTOCOLS, PhaseResult, Phases, Plugin, Scopes,
        };

        pub struct $plugin(PhaseCode);

        #[derive(Clone, Debug, Deserialize, Record)]
        pub struct Config {
            /// Lua code that runs when a client connects with TLS.
            #[field(default = [], elements(code), multiline)]
            certificate: Vec<String>,
            /// Lua code that runs before a route is selected.
            #[field(default = [], elements(code), multiline)]
            rewrite: Vec<String>,
            /// Lua code that runs before the request is sent to the service.
            #[field(default = [], elements(code), multiline)]
            access: Vec<String>,
            /// Lua code that runs before the response's headers are sent.
            #[field(default = [], elements(code), multiline)]
            header_filter: Vec<String>,
            /// Lua code that runs for each chunk of the response's body.
            #[field(default = [], elements(code), multiline)]
            body_filter: Vec<String>,
            /// Lua code that runs after the response was sent.
            #[field(default = [], elements(code), multiline)]
            log: Vec<String>,
        }

        fn code(field: Field) -> Field {
            field
                .lua_code()
                .reaches_all_services()
                .check("lua", |code| {
                    troop_lua::check(code.as_str().unwrap_or_default())
                        .map_err(|error| format!("error parsing {}: {error}", $name))
                })
        }

        impl Plugin for $plugin {
            const NAME: &'static str = $name;
            const LISTING: Listing = Listing::Functions($title);
            const PRIORITY: i32 = $priority;
            const PHASES: Phases = Phases::CERTIFICATE
                .or(Phases::REWRITE)
                .or(Phases::ACCESS)
                .or(Phases::HEADER_FILTER)
                .or(Phases::BODY_FILTER)
                .or(Phases::LOG);
            const SCOPES: Scopes = Scopes::NO_CONSUMER;
            // code that runs after all other plugins sets the consumer too late
            const MAY_IDENTIFY: bool = Self::PRIORITY.is_positive();
            const PROTOCOLS: &'static [&'static str] = HTTP_PROTOCOLS;
            const ALLOWED_PROTOCOLS: &'static [&'static str] = ALL_PROTOCOLS;
            const MAY_REROUTE: bool = true;
            const ENTERPRISE: EnterpriseOptions = EnterpriseOptions {
                features: &[(
                    "config",
                    &[
                        "ws_handshake",
                        "ws_client_frame",
                        "ws_upstream_frame",
                        "ws_close",
                    ],
                )],
                ..EnterpriseOptions::NONE
            };
            type Config = Config;

            fn checks() -> Vec<Check> {
                vec![Check::at_least_one_of(&[
                    "config.certificate",
                    "config.rewrite",
                    "config.access",
                    "config.header_filter",
                    "config.body_filter",
                    "config.log",
                ])]
            }

            fn lint(row: &PluginRow) -> Vec<Mistake> {
                let needs_route = row.route.is_some() || row.service.is_some();
                ["certificate", "rewrite"]
                    .into_iter()
                    .filter(|phase| needs_route && row.config[*phase].get(0).is_some())
                    .map(|phase| Mistake {
                        rule: "unused-code",
                        problem: format!("has code in config.{phase} that never runs"),
                        reason: "only global plugins run before a route is selected",
                        fix: "move the code to config.access, or to a global plugin".to_owned(),
                    })
                    .collect()
            }

            fn new(config: Config, env: &Env) -> Result<Self, Violations> {
                let sources = PhaseSources {
                    certificate: config.certificate,
                    rewrite: config.rewrite,
                    access: config.access,
                    header_filter: config.header_filter,
                    body_filter: config.body_filter,
                    log: config.log,
                };
                PhaseCode::new(Self::NAME, sources, env).map(Self)
            }

            fn phases(&self) -> Option<Phases> {
                Some(self.0.phases())
            }

            fn certificate(&self, server_name: Option<&str>) -> Option<Arc<CertifiedKey>> {
                self.0.certificate(server_name);
                None
            }

            async fn rewrite(&self, x: &mut Exchange) -> PhaseResult {
                self.0.run(x, LuaPhase::Rewrite).await
            }

            async fn access(&self, x: &mut Exchange) -> PhaseResult {
                self.0.run(x, LuaPhase::Access).await
            }

            fn header_filter(&self, x: &mut Exchange) {
                self.0.header_filter(x);
            }

            fn body_filter(&self, x: &mut Exchange, chunk: &mut Bytes, last: bool) {
                self.0.body_filter(x, chunk, last);
            }

            fn log(&self, x: &mut Exchange) {
                self.0.log(x);
            }
        }
    };
}

pub(crate) use function_plugin;
