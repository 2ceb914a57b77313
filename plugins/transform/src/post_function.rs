//! Runs your own Lua code after all other plugins.
//!
//! ```sh
//! curl http://localhost:8001/services/demo/plugins -d name=post-function \
//!   --data-urlencode 'config.access[]=
//!     if not kong.request.get_header("x-tenant") then
//!       return kong.response.exit(400, { message = "X-Tenant is missing" })
//!     end'
//! ```
//!
//! ```yaml
//! plugins:
//! - name: post-function
//!   config:
//!     access:
//!     - kong.ctx.shared.started = ngx.now()
//!     header_filter:
//!     - kong.response.set_header("X-Seconds", ngx.now() - kong.ctx.shared.started)
//! ```
//!
//! Fields, phases, functions and limits are those of [pre-function](pre-function.md).
//!
//! # Scope
//! Global, service or route.
//!
//! # Responses
//! Your code can send any response. If it can't run, clients get the same errors as with
//! [pre-function](pre-function.md#responses).

use crate::function_plugin::function_plugin;

function_plugin!(
    PostFunction,
    "post-function",
    -1000,
    "Run Lua code after other plugins"
);
