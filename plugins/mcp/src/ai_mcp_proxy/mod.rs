//! Serves the Model Context Protocol (MCP): keeps sessions on their replica, sets permissions and
//! limits for each tool, joins several servers, and offers REST routes as tools. See the
//! [how-to](../how-to/mcp.md) for examples.
//!
//! ```sh
//! curl http://localhost:8001/services/demo/plugins -d name=ai-mcp-proxy \
//!   -d config.mode=passthrough-listener
//! ```
//!
//! ```yaml
//! plugins:
//! - name: ai-mcp-proxy
//!   service: demo
//!   config:
//!     mode: passthrough-listener
//!     include_consumer_groups: true
//!     tools:
//!     - {name: delete_note, acl: {allow: [admins]}}
//!     rate_limiting:
//!       limits:
//!       - {tool: search, limit: 20, window_size: 60, identifier: consumer}
//! ```
//!
//! It speaks Streamable HTTP in both eras: *legacy* (2025-03-26 to 2025-11-25) and *modern*
//! (2026-07-28). For the older HTTP+SSE transport, use routes without this plugin, including one
//! for the server's `/messages`.
//!
//! # Modes
//! | Mode | The route |
//! |---|---|
//! | `passthrough-listener` | Passes messages to its service, an MCP server |
//! | `listener` | Serves all *sources* whose plugin has the tag in `server.tag` |
//! | `upstream-server` | Is a source whose service is an MCP server. Clients get 404. |
//! | `conversion-only` | Is a source of REST tools, and still serves REST clients |
//! | `conversion-listener` | Is such a source, and serves its tools at its own path |
//!
//! # Sessions and streams
//! The session ID that a client gets contains the address of its replica, encrypted, so every node
//! can serve the session. Only the consumer that has started a session can use it. For callers
//! without a consumer, the session belongs to their credential.
//!
//! The key is `server.session.client.secrets`, or else the random ID that the Admin API or a sync
//! has given the plugin. A file without IDs has no such secret, so with `database = off`, each node
//! then uses a key of its own. Set the option if several nodes load the file.
//!
//! A target with weight 0 keeps its sessions. If a session's target is gone, the client gets 404.
//! But if the service's host is a DNS name instead of an upstream, another address of that name is
//! tried first. A request with a `requestState` or `taskId` also goes to the replica that has
//! issued it, or to any other if that is gone.
//!
//! Without a session, a `requestState` or `taskId` only works for the caller that has received it,
//! and `tasks/list` is rejected. With a session on a `passthrough-listener`, Troop leaves it to the
//! server to keep the tasks of different sessions apart.
//!
//! Silent streams get a comment every 15 s. Those of GET and `subscriptions/listen` have no
//! `read_timeout`, and end when their token expires, or when the node stops or is upgraded. They
//! also end, before their next event or comment, if the caller's permissions may have changed. That
//! is the case after a change of the caller's consumer, stored credential or groups, of this
//! plugin, or of one that controls access to the route or to one of its servers. If the token was
//! verified by introspection, they likewise end as soon as a request with it would be rejected.
//!
//! A client that still has access opens a new stream. If the server can resume streams, the client
//! then gets the events that it has missed, also through a listener. Version 1 of TypeScript's SDK
//! doesn't ask for them if it first has to refresh its token. Other servers drop what they send
//! while they have no stream, so Troop keeps that time short and free of pings:
//!
//! - A client of revision 2025-11-25 is told to reconnect after 10 ms, if it has a token that
//!   expires or the node is in a cluster. When a node stops, only the latter counts.
//! - A stream ends soon after a ping, because servers such as Playwright's close a session that
//!   misses one. So the last ping before a token expires can be delayed by up to 3 s, together with
//!   the events after it, and a stopping node waits up to 5 s for the next ping.
//!
//! # Permissions
//! Lists only contain what the caller may use. The ACLs for `prompts` and `resources` also cover
//! completions, subscriptions and notifications. If ACLs name the scopes of a token, a caller who
//! lacks one gets the error `insufficient_scope`. A `subscriptions/listen` can name 1,000
//! resources, or 100 on a listener.
//!
//! The `acl` of a tool, prompt or resource replaces `default_acl` if it has `allow`. Otherwise both
//! apply.
//!
//! A `deny` list also denies callers that it can't be compared with: those with neither a consumer
//! nor a group, or whose token lacks the claim. If a `deny` list names a group, the members of that
//! group are denied even without `include_consumer_groups`. In an `allow` list, a group only counts
//! with that option. Both also hold if ACLs otherwise name scopes or a claim. A caller's groups
//! include all names in their token's `consumer_groups_claim`, stored or not.
//!
//! A tool or prompt can have one name on its source and another on the listener, so it is easy to
//! use the wrong one in an ACL: `search` instead of `notes_search` on a listener, the reverse on a
//! source, or the name from before the source renamed it. If nothing else has that name, Troop
//! applies the ACL to the tool or prompt that you meant, in addition to its other ACLs, so that the
//! mistake doesn't leave it open.
//!
//! `troop config lint` and the alert `mcp_unmatched_rule` name rules for an unknown tool, prompt,
//! resource, consumer or group. `lint` only sees the configuration. The alert also compares the
//! rules with the lists that a node has got from the servers, so it also names a rule for a
//! resource that exists but isn't listed. On a `passthrough-listener`, it only checks the rules for
//! resources after clients have listed both resources and templates.
//!
//! # Rules for arguments
//! A tool's `rules` decide about each call that its ACLs allow. They don't change lists.
//!
//! ```yaml
//! plugins:
//! - name: ai-mcp-proxy
//!   service: demo
//!   config:
//!     mode: passthrough-listener
//!     tools:
//!     - name: refund
//!       rules:
//!       - action: allow
//!         arguments: {required: [amount], properties: {amount: {type: number, maximum: 100}}}
//! ```
//!
//! A rule matches if the arguments match the JSON Schema (2020-12) in `arguments`, and if `callers`
//! names the caller as an ACL would. It can omit either. The first matching rule decides with its
//! `action`: `allow`, `deny` or [`approve`](#approvals). If none matches, the call is denied. The
//! model then gets a result with `isError` and the reason, and no limit counts the call. A tool can
//! have 100 rules.
//!
//! Say what is allowed where you can. A rule that denies or holds numbers above 100 doesn't match
//! the text `"500"`, which many servers convert. A condition on a property also holds if that is
//! missing or has another type, so `troop config lint` warns unless it is `required` and has a
//! `type`. Keywords that check nothing, such as `format` or a typo, are rejected.
//!
//! A call is also rejected if its arguments are no object, take too long to check, or would match
//! other rules on a server that ignores the case of names. An `Mcp-Param-*` header must repeat its
//! argument. A `passthrough-listener` doesn't know which one that is, so it expects the argument
//! with the header's name, or else any argument.
//!
//! Behind a listener, the rules of both plugins must allow a call, and both see the caller that the
//! listener's route has identified. As with `deny` lists, a rule that denies some `callers` also
//! denies those who aren't identified. For a REST tool, use the names of arguments that it lists.
//! Rules don't apply to the REST clients of a `conversion-only` route, so protect that route too.
//!
//! # Approvals
//! A rule such as `{action: approve, approvers: [finance]}` holds a call back. The model gets a
//! link, and `approvals.webhook` gets the request's `id`, `caller`, `tool` and `url`.
//! If that fails, the alert `mcp_webhook_failing` opens. After an approval, the same caller can
//! repeat the call with the same arguments, and it runs once on one node.
//!
//! A [how-to](../how-to/mcp-approvals.md) has a whole configuration.
//!
//! Approvers sign in at `<resource>/oauth/approvals`, if the route has `ai-mcp-oauth2` with
//! `authorization_proxy`. They see the caller and all arguments. Nobody can approve there what they
//! or their consumer have called, except callers themselves if `approvers` has `self`. Scripts of
//! the same origin can operate that page, so don't share its host with untrusted websites.
//!
//! The console and `/mcp-approvals` of the Admin API have the requests too. There, roles decide who
//! may `PATCH` the `status` to `approved` or `denied`, and `approvers` doesn't apply. A team only
//! gets the requests of its own rules, and a `viewer` sees no arguments. Add the `nonce` that you
//! have seen, so that you never decide about a later request for the same call.
//!
//! The first decision counts, and a later one gets 409. `DELETE` withdraws a request. The node's
//! log has each decision with the target `audit`, and `logging.log_audits` adds the approver and
//! the arguments' digest to the call that uses it.
//!
//! An approval is used after all limits have admitted the call. It is gone even if the call then
//! fails, and Troop doesn't retry such a call. If the server asks the client for input, its
//! `requestState` continues exactly this call once, within another `approvals.ttl`. Approvers don't
//! see that input. A server that asks without a `requestState` needs a second approval.
//!
//! The caller needs a credential, and the arguments can have 64 KiB as indented JSON. The rules of
//! a plugin can have 20 requests of each caller and 10,000 in all. Decided ones count until they
//! are used or expire. With `database = off`, on read-only followers, and without a majority of a
//! cluster's members, the call doesn't run.
//!
//! The arguments are stored encrypted, and neither exports nor the history get them. The default
//! key is derived from the plugin's ID, so a copy of the whole database has it too. To prevent
//! that, put `approvals.secrets` into a vault, or [encrypt secrets](../how-to/encrypt.md).
//!
//! # Resources
//! An entry of `resources` has a URI, or a template in which `{name}` stands for a segment and
//! `{+path}` for several. `*` is no wildcard, and is rejected. An entry covers any query and
//! fragment. A caller must pass the ACLs of all entries that match, so an entry can't make an
//! exception from another.
//!
//! | The requested URI | Must pass |
//! |---|---|
//! | Matches an entry as it is written | That entry's ACL, and the default if that has no `allow` |
//! | Differs in case, percent-encoding, slashes, user or port | That entry's ACL and the default |
//! | Has `.` or `..` segments or control characters, or exceeds 8 KiB | All ACLs for resources |
//!
//! Troop can't know of other names that a server has for a resource, such as symbolic links, or
//! `/01` for the numeric ID `/1`. To be safe from those, deny by default and allow single
//! resources.
//!
//! If a prompt embeds a resource that the caller may not read, a text that says so takes its place.
//! With rules for resources, each message of a prompt can therefore have at most 8 MiB. Rules don't
//! apply to what a tool returns, to what a prompt quotes as plain text, or to the values that a
//! server suggests for an allowed template.
//!
//! # Names
//! `exposed_name` and `exposed_description` change what clients see of a server's tool. If the
//! server has another tool with that name, that one is hidden. On a source, the listener's prefix
//! comes before the new name.
//!
//! A plugin's ACLs, limits and pins, and their audit log, use the name in that plugin's
//! `tools[].name`. On a listener, write that name as the source offers it: with the prefix, and
//! with the source's `exposed_name` if it has one. A digest is always that of the server's
//! definition, with the server's own name and description. Errors, metrics, traces and the field
//! `rpc` of logs have the name that the client has called.
//!
//! # Limits
//! For monthly quotas with a cost for each tool, use a [plan](rate-limiting.md#plans).
//!
//! Limits have fixed windows. The nodes of a cluster count together, and so do nodes that share
//! PostgreSQL. With `database = off`, each node counts by itself. A group's limit replaces the
//! general one with the same tool and window; of several groups, the highest applies. A caller
//! who changes groups keeps their count. Without a
//! consumer, callers are counted by credential, then by IP address. Rejected calls don't count. A
//! call that a client sends again with a `requestState`, to give the server the input that it has
//! asked for, counts again. If the node that owns a counter doesn't respond, each node allows its
//! [share of what is left](../reference/cluster-limits.md#outages).
//!
//! # Pinning
//! A tool's digest is the SHA-256 of its definition as canonical JSON (RFC 8785).
//! `GET /routes/{route}/mcp` and the console show it. With `pinning: warn`, a tool that doesn't
//! match `tools[].digest` opens an alert. With `enforce`, no list has it, and its calls are
//! rejected. This guards what the model reads, not what the tool does.
//!
//! With `enforce`, a node fetches the server's list before each call, and rejects the call if that
//! fails. Set `tools_cache_ttl_seconds` to fetch it less often. A changed tool can then be called
//! for that long.
//!
//! # Listeners
//! A listener sends inner requests to the routes of its sources, whose plugins run as usual. They
//! keep the consumer, unless that route has its own authentication. Authentication and rate
//! limiting that the client has already passed don't run again. A `listener` responds after all
//! plugins of its own route, whatever their priority. So other global plugins run for both
//! requests.
//!
//! Once one source has responded to a handshake or list, the others get a fifth of
//! `server.timeout`. After that, the client gets its response without them, or with their last
//! list. A server that has succeeded more slowly within the last hour gets that time in addition.
//! Until a late server responds again, that caller only waits 50 ms for it.
//!
//! A call can be silent for its service's `read_timeout`. After that, or if the client leaves, a
//! legacy server gets `notifications/cancelled`. A client that has a session and the ID of an event
//! can resume the call instead, so its leaving cancels nothing.
//!
//! A caller can read a resource that no list or template has if it is the page of an app that it
//! may use, or if a server has given it a `resource_link`. Each node remembers the last 100,000
//! links that it has passed on, until it restarts. Such a resource can have 8 MiB.
//!
//! If callers reach several nodes and need links, set `server.read_unlisted_resources: true`. The
//! listener then asks for any URI, in turn, all servers whose ACLs allow it and that have a tool
//! for the caller. It does the same if a URI only matches a template, and that server says that it
//! has no such resource. With `false`, it only reads what a list or a template covers.
//!
//! While a server fails, its names don't pass to another server that has them too: requests for
//! them fail. For that, the node must have seen the name or template in the server's list, or the
//! source must have an ACL for that tool or prompt.
//!
//! Clients get the first 16 KiB of each server's `instructions`, except with `pinning: enforce`, or
//! if the default ACL for tools denies the caller. Modern clients only get log messages of the
//! level that their request asks for.
//!
//! If a server fails, only the calls to that server fail, and an alert opens. The listener keeps
//! offering the server's cached lists for five minutes. Lists are cached separately for each caller
//! and session, unless the server marks them as `public`, and take at most 64 MiB on a node.
//!
//! # Credentials
//! A credential that a `listener`'s route has accepted doesn't reach its sources' services, unless
//! a REST tool's route has its own plugin that accepts it too. This covers headers and cookies. For
//! a key in the body, set `hide_credentials`. Lua code that authenticates clients must remove their
//! credentials itself.
//!
//! Anything else that a client sends in `Authorization` or `Cookie` only reaches the sources that
//! ask for it. A source does that with `server.forward_client_credentials`, or with an
//! authentication plugin on its own route that reads this header. A header in which such a plugin
//! expects its credential, such as `apikey`, reaches no other source. All other headers reach all
//! sources, unless you turn off `server.forward_client_headers`.
//!
//! A plugin on the listener's route can also pass on or add an `Authorization` header, as
//! `ai-mcp-oauth2` does with `passthrough_credentials` or `token_exchange`. The first of these
//! rules that applies says which sources get this token. Disabled sources and services count too.
//!
//! 1. If sources have `server.forward_client_credentials: true`, only they get it.
//! 2. If `token_exchange.request.audience` only has names of services, it only goes to the sources
//!    with these names. If none of these services is a source, no source gets it.
//! 3. If there is only one source whose option isn't `false`, that source gets it.
//! 4. Otherwise, no source gets it, as one server could use it at another.
//!
//! For a token that belongs to one server, let [ai-mcp-oauth2](ai-mcp-oauth2.md) exchange it on
//! that source's route. It then reaches no other source, and is deleted together with the route.
//!
//! # Names and options behind a listener
//! A listener offers a server's tools and prompts as `<service>_<name>`. Resources keep their URIs.
//! An MCP App can call a tool without the prefix, if only one server with an app has a tool of that
//! name. If two sources offer the same name or URI, the service whose name comes first gets it, and
//! an alert opens.
//!
//! The ACLs, pins and limits of the listener and those of the source both apply. A source uses its
//! own `server.timeout`, unless that has the default: then it uses the listener's.
//!
//! The options `acl_attribute_type`, `access_token_claim_field`, `consumer_identifier` and
//! `include_consumer_groups` say what the entries of ACLs name. If a source leaves all of them at
//! their defaults, its ACLs are read with the listener's options. Otherwise, they are read with its
//! own.
//!
//! # Sessions behind a listener
//! A legacy client has one session with each server, with its own capabilities and through all
//! nodes. Its session ID holds them in up to 4 kB, which is enough for about 45 servers. DELETE
//! ends all of the client's sessions.
//!
//! If a server loses a client's session, as in a restart, the client keeps its ID and its sessions
//! with the other servers. Its next call to that server doesn't run, and the result tells the model
//! that the state there is gone:
//!
//! | The server | Lists | Calls to it |
//! |---|---|---|
//! | Has lost the client's session | Have its entries | Use a new session, after the first one |
//! | Was down or not yet added when the client started | Have its entries | Use a new session |
//! | Is down now | Have its last entries, if any | Fail with status 200 |
//!
//! Troop stores a new session until the client's ID expires, so all nodes use the same one. If
//! another request finds the loss first, such as one for a prompt, it fails with the code 410, and
//! the next call of a tool reports the loss too. Until a client has a new session, each list that
//! Troop fetches for it uses a session that ends immediately. While Troop can't store one, as when
//! a follower has no member, calls to that server fail and say that reconnecting helps. A listener
//! with only one server responds with 404 then.
//!
//! Nodes without a database and read-only followers can't store sessions. Such a node keeps up to
//! 10,000 new ones in memory, for the clients that have started on it. If it has to open one, the
//! call that finds this doesn't run, even on an added server. On other such nodes, calls to that
//! server fail, and tell the model to repeat them or to have the user reconnect. To avoid that, let
//! your load balancer keep each client address on one node. If the listener has only one server,
//! these nodes respond with 404 as the server does, and the client starts again.
//!
//! Servers get `notifications/initialized` when the client sends it. A server that then asks for
//! the client's roots at once may have no stream for that question yet. So when a client with roots
//! opens its stream, the servers also get `notifications/roots/list_changed`, and can ask again.
//!
//! An open stream announces changed lists within 15 s after a source is added. If that is a server,
//! the stream then ends, and the client opens one that includes it. A stream also announces a
//! server that the client has started without, within a minute after that server is back.
//!
//! For clients without a session, and for `tools_list_auth`, a node opens sessions to fetch lists:
//! one for each caller or IP address. It keeps 10,000 of them.
//!
//! Modern clients have no session. So if a server needs one, or is unreachable and not known to be
//! modern, `server/discover` tells clients to use the legacy era. If a client calls such a server
//! without a session anyway, Troop opens a new session for each call. No state or task then lasts
//! from one call to the next.
//!
//! If you add such a server to a listener that has offered the modern era, connected clients may
//! not know that they need a session. So their calls to that server get 400, and tell them to
//! connect again. A node does that for `session_ttl` after its own last offer. To reach the clients
//! of all nodes, also after a restart, leave 2026-07-28 out of `server.allowed_versions`.
//!
//! During a call, a server can ask the client for input, as with elicitation and sampling. A
//! listener only passes such questions on if the client and the server are of the same era, and a
//! legacy client also needs a session. Otherwise, the server isn't told that the client can answer,
//! and the call fails if the server asks anyway. Tasks and a client's cancellations are also only
//! passed on within one era.
//!
//! # REST tools
//! Arguments are named `path_id`, `query_q`, `header_x`, `cookie_x` and `body`, and must match
//! their schemas. They can't replace configured values, credentials or the client's own headers.
//!
//! Those in the path can't lead to the path of another tool or route, or to one of the tool's
//! `excluded_paths`, and can't have `.` or `..` as a segment. They can only contain slashes, as in
//! `src/main.rs`, if their parameter has `x-multi-segment: true`. In `excluded_paths`, write such a
//! placeholder as `{+name}`.
//!
//! The style `deepObject` writes lists and objects as `items[0][price]=p1`. Set it on a parameter
//! in the query, or in the `encoding` of a form's field. Other lists in a form repeat their name.
//!
//! If the service responds with a status of 400 or higher, the tool's result has `isError` and the
//! response's body. Redirects aren't followed, and those other than 303 are errors too.
//!
//! Models' APIs only accept 64 letters, digits, `_` and `-` as a name. So `include[]` is listed as
//! `query_include` and `date<` as `query_date_lt`. Calls can also use the unchanged name.
//!
//! A response becomes an image or audio if its type says so. A PDF, or anything else that isn't
//! text in UTF-8 or ISO-8859-1, becomes a resource with a `blob`.
//!
//! `troop config openapi2mcp` writes
//! [tools from an OpenAPI description](../how-to/openapi-tools.md).
//!
//! A `conversion-listener` passes REST requests below its path to the service. If it has ACLs or
//! rules, they get 403, because they would bypass them.
//!
//! # Scope
//! Global, service or route.
//!
//! # Responses
//! All errors of the gateway on the route are JSON-RPC errors. Their `code` is the HTTP status,
//! unless the specification of MCP has a code for that error.
//!
//! | Status | Reason |
//! |---|---|
//! | 200 | A rule denies the call's arguments |
//! | 200 | A limit is reached, a tool doesn't match its pin, or a source fails |
//! | 400 | The body is invalid or ambiguous JSON, has over 128 levels, or is a batch |
//! | 400 | `MCP-Protocol-Version`, `Mcp-Method` or `Mcp-Name` says something else than the body |
//! | 400 | A modern request lacks one of these headers |
//! | 403 | An ACL denies the caller |
//! | 403 | `Origin` is neither loopback, nor one of the route's `hosts`, nor allowed by `cors` |
//! | 404 | The session is another caller's, has ended, or its target is gone |
//! | 413 | The body exceeds `max_request_body_size` |
//! | 413 | A part of the message that a listener copies to all its servers exceeds 64 KiB |
//! | 415 | The body is compressed, or isn't `application/json` in UTF-8 |
//! | 502 | A list can't be read, or exceeds 8 MiB, 100 pages or 10,000 entries |
//!
//! With status 200, the body is an error or a result with `isError`. If a limit is reached, the
//! response also has `Retry-After`. Logs and metrics have the error's own status, such as 429.
//!
//! A response that has already begun ends with the error as an event, or else is aborted.

mod approvals;
mod arguments;
mod call;
mod config;
mod decision;
mod discovery;
mod editor;
mod gateway_error;
mod handles;
mod input;
mod inspection;
mod layout;
mod limits;
mod lint;
mod listener;
pub mod openapi;
mod other_plugins;
mod passthrough;
mod pings;
mod pins;
mod plan;
mod policy;
mod renames;
mod resources;
mod response;
mod rest;
mod retirement;
mod revocation;
mod rights;
mod screen;
mod stream;
mod terms;
mod unmatched;
mod watch;

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use schema::{EntitySchema, EntityType, Object, Violations};
use serde::Deserialize;
use troop_http::Method;
use troop_kit::limits::plans::DeferredQuota;
use troop_kit::mcp_approval::McpApproval;
use troop_kit::mcp_user::ApproverVisit;
use troop_model::PluginRow;
use troop_plugin::endpoint::PluginEndpoints;
use troop_plugin::enterprise::EnterpriseOptions;
use troop_plugin::inner::{self, IsInner, LaterPlugins};
use troop_plugin::inspection::{LintRoutes, RouteInspection};
use troop_plugin::lint::Mistake;
use troop_plugin::listing::Listing;
use troop_plugin::properties::PluginProperties;
use troop_plugin::reply::ReplyBody;
use troop_plugin::{
    AccessPreview, AccessTermsOf, ClientTermsOf, Env, Exchange, Instance, PhaseResult, Phases,
    Plugin, Reply, Scopes,
};

use crate::kit::VERSION_HEADER;
use crate::kit::error::{RpcResult, shortened};
use crate::kit::message::ClientMessage;
use approvals::page::ApprovalsPage;
use call::{CallState, MAX_PAYLOAD, OpenCall, SavedCall};
use config::{Config, ProxyMode};
use listener::McpListener;
use listener::table::SourceTable;
use policy::Policy;
use revocation::StreamRights;

/// What Kong's exports have in `server.session.redis` if it isn't used.
const UNUSED_REDIS: &str = r#"{"host": "127.0.0.1", "port": 6379, "database": 0,
    "connect_timeout": 2000, "read_timeout": 2000, "send_timeout": 2000, "ssl_verify": true,
    "keepalive_pool_size": 256, "cluster_max_redirections": 5,
    "cloud_authentication": {"aws_is_serverless": true}}"#;

pub struct AiMcpProxy {
    policy: Arc<Policy>,
    sources: Arc<SourceTable>,
    /// For the modes in which the gateway is the server.
    listener: Option<McpListener>,
}

impl Plugin for AiMcpProxy {
    const NAME: &'static str = config::PLUGIN_NAME;
    const LISTING: Listing = Listing::LanguageModels("MCP servers and their tools");
    const KEYWORDS: &'static str = "model context protocol agent";
    const PRIORITY: i32 = 820;
    const PHASES: Phases = Phases::ACCESS
        .or(Phases::HEADER_FILTER)
        .or(Phases::BODY_FILTER)
        .or(Phases::LOG);
    const SCOPES: Scopes = Scopes::NO_CONSUMER;
    const SERVES_REQUESTS: bool = true;
    const ENTITIES: &'static [fn() -> &'static EntitySchema] = &[McpApproval::entity];
    const ACCESS_TERMS: Option<AccessTermsOf> = Some(terms::of);
    const CLIENT_TERMS: Option<ClientTermsOf> = Some(terms::for_client);
    const INSPECTION: Option<RouteInspection> = Some(inspection::INSPECTION);
    const LINT_ROUTES: Option<LintRoutes> = Some(unmatched::mistakes);
    const ENTERPRISE: EnterpriseOptions = EnterpriseOptions {
        defaults: &[
            ("config.server.session.redis", UNUSED_REDIS),
            ("config.proxy_config", r#"{"proxy_scheme": "http"}"#),
        ],
        features: &[("config", &["auth"])],
        alternatives: &[
            (
                "config.server.session.redis",
                "'strategy: client', which needs no store",
            ),
            ("config.proxy_config", "the plugin forward-proxy"),
            (
                "config.auth",
                "request-transformer, or 'token_exchange' of ai-mcp-oauth2",
            ),
        ],
        ..EnterpriseOptions::NONE
    };
    // Copies are for REST requests. The hooks of requests to an MCP endpoint prevent them.
    const PROPERTIES: PluginProperties = PluginProperties::new()
        .copyable()
        .sealing_with_id()
        .with_quotas(limits::quotas)
        .with_rules(arguments::config::are_loosened)
        .changing_entities(arguments::config::why_storage_is_needed)
        .serving_mcp();
    type Config = Config;

    fn summary(config: &Object) -> Option<String> {
        Some(config.get("mode")?.as_str()?.to_owned())
    }

    /// Requests that aren't for an MCP endpoint are only let through or rejected.
    fn preview(config: &Object, x: &mut Exchange) -> AccessPreview {
        match config.get("mode").map(ProxyMode::deserialize) {
            Some(Ok(mode)) if !is_for_endpoint(mode, x) => AccessPreview::Run,
            _ => AccessPreview::Unknown,
        }
    }

    fn lint(row: &PluginRow) -> Vec<Mistake> {
        lint::mistakes(row)
    }

    fn endpoints(endpoints: &mut PluginEndpoints) {
        endpoints
            .declare("POST", "/ai-mcp-proxy/openapi", openapi::endpoint::respond)
            .summary("Convert an OpenAPI description to MCP tools, without storing them")
            .for_operators();
    }

    fn new(config: Config, env: &Env) -> Result<Self, Violations> {
        for option in lint::unused_options(&config) {
            tracing::warn!(plugin = Self::NAME, id = %env.id, option, "an option has no effect");
        }
        let is_server = matches!(
            config.mode,
            ProxyMode::Listener | ProxyMode::ConversionListener
        );
        let sources = Arc::new(SourceTable::new(env.id, discovery::sources_of));
        Ok(Self {
            policy: Arc::new(Policy::new(config, env)?),
            listener: is_server.then(|| McpListener::new(&env.services, &sources)),
            sources,
        })
    }

    fn phases(&self) -> Option<Phases> {
        (!self.policy.config.mode.serves_clients()).then_some(Phases::ACCESS)
    }

    async fn access(&self, x: &mut Exchange) -> PhaseResult {
        if let Some(visit) = x.find_shared::<ApproverVisit>() {
            let sources = self.sources.get(x);
            let sources = sources.map_err(|error| Reply::error(error.status, error.message))?;
            let page = ApprovalsPage {
                x,
                visit,
                endpoint: &self.policy,
                sources: &sources,
            };
            return Err(Box::pin(page.respond()).await);
        }
        if !is_for_endpoint(self.policy.config.mode, x) {
            self.guard_source(x)?;
            if DeferredQuota::of(x).is_some() {
                Box::pin(plan::charge_other_request(&self.policy, x)).await?;
            }
            return Ok(());
        }

        let later_plugins = match self.policy.config.mode {
            ProxyMode::Listener => {
                listener::credentials::note_sent(x);
                LaterPlugins::Run
            }
            // These plugins are meant for REST requests, and get the inner request of a tool.
            ProxyMode::ConversionListener => LaterPlugins::Skip,
            _ => return self.handle(x).await,
        };
        inner::respond_after_access(x, later_plugins, Self::respond);
        Ok(())
    }

    fn header_filter(&self, x: &mut Exchange) {
        let is_error = x.error.as_ref().is_some_and(|e| {
            !response::is_login_error(e) && x.find_shared::<ApproverVisit>().is_none()
        });
        if x.find_shared::<SavedCall>().is_some()
            || is_error && is_for_endpoint(self.policy.config.mode, x)
        {
            let mut open = OpenCall::of(x);
            let (x, state) = open.parts();
            response::filter(&self.policy, x, state);
        }
    }

    fn body_filter(&self, x: &mut Exchange, chunk: &mut Bytes, _last: bool) {
        let Some(state) = &mut x.shared::<SavedCall>().0 else {
            return;
        };
        if let Some((_, logged)) = &mut state.payloads {
            logged.extend(chunk.iter().take(MAX_PAYLOAD - logged.len()));
        }
        if state.current_outcome().has_aborted {
            x.upstream.has_aborted = true;
        }
    }

    fn log(&self, x: &mut Exchange) {
        if let Some(mut state) = x.take_shared::<SavedCall>().and_then(|saved| saved.0) {
            state.finish(&self.policy, x);
            if let (Some(listener), Some(call)) = (&self.listener, state.server_call.take()) {
                listener.clean_up(&self.policy, x, call, state.current_outcome());
            }
        }
    }
}

impl AiMcpProxy {
    /// The engine calls this for a listener, when the request has passed the access phase.
    fn respond<'a>(
        instance: &'a Instance,
        x: &'a mut Exchange,
    ) -> Pin<Box<dyn Future<Output = PhaseResult> + 'a>> {
        let plugin = instance
            .plugin::<Self>()
            .expect("this plugin has asked to respond");
        Box::pin(plugin.handle(x))
    }

    /// The access phase for inner requests, and for clients that don't speak MCP to this route.
    fn guard_source(&self, x: &mut Exchange) -> PhaseResult {
        if x.find_shared::<IsInner>().is_some() {
            listener::credentials::withhold(&self.policy, x);
            if !self.policy.config.mode.has_rest_tools() {
                passthrough::keep_trailing_slash(x);
            }
            return listener::check_again(&self.policy, x);
        }

        match self.policy.config.mode {
            ProxyMode::UpstreamServer => {
                Err(Reply::status(404).because("only listeners can use this MCP server"))
            }
            ProxyMode::ConversionListener if self.policy.restricts_callers() => Err(Reply::error(
                403,
                "This route can only be used through its MCP tools",
            )),
            _ => Ok(()),
        }
    }

    async fn handle(&self, x: &mut Exchange) -> PhaseResult {
        let mut open = OpenCall::of(x);
        let (x, state) = open.parts();
        match self.serve(x, state).await {
            Ok(reply) => reply.map_or(Ok(()), Err),
            // the header filter writes the body
            Err(error) => {
                let reply = Reply::error(error.status, error.message.as_str());
                state.error = Some(error);
                Err(reply)
            }
        }
    }

    /// `None` if the request continues to the service.
    async fn serve(&self, x: &mut Exchange, state: &mut CallState) -> RpcResult<Option<Reply>> {
        let config = &self.policy.config;
        state.audit = config.logging.log_audits.then(Vec::new);
        let session = input::read_head(x)?;
        let body = input::read_body(x, config).await?;
        let message = match &body {
            Some(body) => Some(ClientMessage::parse(body)?),
            None => None,
        };
        state.call.version = session.version;
        let mut subject = None;
        if let Some(message) = &message {
            state.call.method = message.method;
            state.call.id = message.request_id().map(str::to_owned);
            state.is_modern = message.is_modern();
            if config.logging.log_payloads {
                let request = shortened(message.outline.text, MAX_PAYLOAD).to_owned();
                state.payloads = Some((request, Vec::new()));
            }
            input::share_trace_parent(x, &message.outline);
            message.check_headers(&x.request.headers)?;
            subject = message.subject()?;
            if message.method == "tools/call" {
                state.call.tool = subject.as_ref().map(|tool| tool.name.clone().into_owned());
            }
        }
        if !state.is_modern && state.call.method != "initialize" {
            state.session = session.id;
        }
        if x.request.method == Method::Get || state.call.method == "subscriptions/listen" {
            state.is_endless = true;
            let sources = self.sources.get(x)?;
            state.rights = Some(StreamRights::of(&self.policy, x, &sources)?);
            let service = x.service.clone();
            stream::allow_silence(x, service.as_deref());
        }
        let (message, subject) = (message.as_ref(), subject.as_ref());
        let Some(listener) = &self.listener else {
            passthrough::access(&self.policy, &self.sources, x, message, subject, state).await?;
            return Ok(None);
        };
        let sources = self.sources.get(x)?;
        // boxed to keep the future small for requests that pass through
        let reply =
            Box::pin(listener.serve(&self.policy, &sources, x, message, subject, state)).await?;
        if reply.body == ReplyBody::InPlace {
            response::edit_relayed(&self.policy, x, state)?;
        }
        Ok(Some(reply))
    }
}

/// Whether the request is that of an MCP client.
fn is_for_endpoint(mode: ProxyMode, x: &Exchange) -> bool {
    let Some(route) = &x.route else { return false };
    if !mode.serves_clients() || x.find_shared::<IsInner>().is_some() {
        return false;
    }
    if mode != ProxyMode::ConversionListener {
        return true;
    }

    let (path, headers) = (x.path.trim_end_matches('/'), &x.request.headers);
    let mut paths = route.paths.iter().flatten();
    path.is_empty()
        || paths.any(|own| own.trim_end_matches('/') == path)
        || headers.contains(VERSION_HEADER)
        || input::accepts_events(headers)
}

#[cfg(test)]
mod tests;
