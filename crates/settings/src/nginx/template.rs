//! Kong's templates for nginx, and the directives in them that only run Kong itself.
//!
//! Users copy a template and add to it. What Troop recognizes as Kong's own is no loss, so only
//! their additions are left.

use super::NginxBlock;
use super::syntax::{Directive, DirectiveBody, long_string};

/// Stands for a value that Kong fills in. For nginx's syntax, it is a variable.
const FILLED_IN: &str = "${filled_in_by_kong}";
/// The line that inserts the directives of settings, which Troop reads from the settings.
const INSERTS_SETTINGS: &str = "$(el.name) $(el.value);";

/// Directives whose values Kong takes from settings that Troop has too.
#[rustfmt::skip]
const FROM_SETTINGS: &[&str] = &[
    "client_body_buffer_size", "client_max_body_size", "grpc_ssl_certificate",
    "grpc_ssl_certificate_key", "lua_package_path", "lua_ssl_trusted_certificate",
    "proxy_ssl_certificate", "proxy_ssl_certificate_key", "real_ip_header", "real_ip_recursive",
    "set_real_ip_from", "ssl_certificate", "ssl_certificate_key", "ssl_protocols",
];

/// The locations to which Kong passes requests internally.
#[rustfmt::skip]
const INTERNAL_LOCATIONS: &[&str] = &[
    "@grpc", "@grpcs", "@unbuffered", "@unbuffered_request", "@unbuffered_response",
    "= /kong_buffered_http", "= /kong_error_handler",
];

/// All words in Kong's blocks of Lua code, apart from the functions of the table `Kong`. Code that
/// inspects or rejects a request needs others.
#[rustfmt::skip]
const WORDS_OF_KONGS_CODE: &[&str] = &[
    "1", "__index", "__pairs", "and", "end", "function", "i", "if", "jit.off", "k", "Kong", "kong",
    "local", "luacov", "next", "require", "return", "setmetatable", "shared", "ngx.shared", "sub",
    "stream_", "stream_shdict_prefix", "t", "then", "v", "..", "ctx", "ngx.ctx",
    "kong.runloop.upstream_retry", "kong.runloop.upstream_ssl", "upstream_retry", "upstream_ssl",
    "upstream_retry.fallback_proxy_next_upstream", "upstream_ssl.fallback_upstream_client_cert",
    "upstream_ssl.set_service_ssl",
];

/// A template in nginx's syntax, with the same line numbers as before.
pub struct Template {
    pub text: String,
    /// For each line, the number of the template's conditions and loops that it is in.
    depths: Vec<usize>,
}

impl Template {
    /// Removes the template's code, which is in lines that start with `>`. All branches of its
    /// conditions stay, so that no restriction is missed.
    pub fn new(source: &str) -> Self {
        let (mut text, mut depths) = (String::new(), Vec::new());
        let mut depth = 0_usize;
        for line in source.lines() {
            if let Some(code) = line.trim_start().strip_prefix('>') {
                let mut words = code.split_whitespace().take_while(|word| *word != "--");
                match (words.next(), words.last()) {
                    (Some("end"), _) => depth = depth.saturating_sub(1),
                    (Some("if" | "for" | "while"), Some("then" | "do")) => depth += 1,
                    _ => {}
                }
            } else if line.trim() != INSERTS_SETTINGS {
                push_without_expressions(line, &mut text);
            }
            text.push('\n');
            depths.push(depth);
        }
        Self { text, depths }
    }

    /// Reads a Lua module that returns a template, as those in `kong/templates/` do. `None` if the
    /// module does anything else.
    pub fn in_module(source: &str) -> Option<Self> {
        let is_comment = |line: &str| line.trim().is_empty() || line.trim().starts_with("--");
        let lines = source.split_inclusive('\n');
        let comments = Vec::from_iter(lines.take_while(|line| is_comment(line)));

        let code = source[comments.concat().len()..].trim_start();
        let code = code.strip_prefix("return")?.trim_start_matches(' ');
        let (template, length) = long_string(code)?;

        let text = "\n".repeat(comments.len()) + template;
        let mut rest = code[length..].lines();
        rest.all(is_comment).then(|| Self::new(&text))
    }

    /// Whether Kong may leave out a line although it writes the block that starts in `block_line`.
    /// That is 0 at the top of the file.
    pub fn is_conditional(&self, line: usize, block_line: usize) -> bool {
        let depth = |line: usize| self.depths.get(line.checked_sub(1)?).copied();
        depth(line).unwrap_or(0) > depth(block_line).unwrap_or(0)
    }
}

/// Replaces each `${{SETTING}}` and `$(expression)` by [`FILLED_IN`].
fn push_without_expressions(mut line: &str, text: &mut String) {
    while let Some((before, after)) = line.split_once('$') {
        text.push_str(before);

        let end = match after.as_bytes() {
            [b'{', b'{', ..] => after.find("}}").map(|start| start + 2),
            [b'(', ..] => end_of_parentheses(after),
            [..] => {
                text.push('$');
                line = after;
                continue;
            }
        };
        let Some(end) = end else {
            text.push('$');
            text.push_str(after);
            return;
        };

        text.push_str(FILLED_IN);
        line = &after[end..];
    }
    text.push_str(line);
}

/// The position after the parenthesis that closes the one with which the text starts.
fn end_of_parentheses(text: &str) -> Option<usize> {
    let mut depth = 0_usize;
    for (position, byte) in text.bytes().enumerate() {
        match byte {
            b'(' => depth += 1,
            b')' if depth == 1 => return Some(position + 1),
            b')' => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Whether Kong fills in a part of this argument.
pub fn is_filled_in(argument: &str) -> bool {
    argument.contains(FILLED_IN)
}

/// If this is one of Kong's own blocks, returns which. Users may have added to it.
pub fn kongs_block(directive: &Directive, parent: NginxBlock) -> Option<NginxBlock> {
    let arguments = directive.arguments.join(" ");
    let block = match (parent, directive.name.as_str(), arguments.as_str()) {
        (NginxBlock::Main, "events", _) => NginxBlock::Events,
        (NginxBlock::Main, "http", _) => NginxBlock::Http,
        (NginxBlock::Main, "stream", _) => NginxBlock::Stream,
        (_, "upstream", "kong_upstream") => NginxBlock::Upstream,
        (NginxBlock::Stream, "server", _) if listens_as_configured(directive) => parent,
        (NginxBlock::Http, "server", _) if listens_as_configured(directive) => {
            match child_value(directive, "server_name")? {
                "kong" => NginxBlock::ProxyServer,
                "kong_admin" => NginxBlock::AdminServer,
                "kong_status" => NginxBlock::StatusServer,
                "kong_gui" => NginxBlock::GuiServer,
                _ => return None,
            }
        }
        (NginxBlock::ProxyServer, "location", "/") => NginxBlock::ProxyLocation,
        (NginxBlock::ProxyServer, "location", path) if INTERNAL_LOCATIONS.contains(&path) => {
            NginxBlock::InternalLocation
        }
        (NginxBlock::AdminServer | NginxBlock::StatusServer, "location", path) => match path {
            "/" | "/robots.txt" => parent,
            "/nginx_status" => NginxBlock::InternalLocation,
            _ => return None,
        },
        (NginxBlock::GuiServer, "location", path) if is_filled_in(path) => parent,
        _ => return None,
    };
    Some(block)
}

fn child_value<'a>(block: &'a Directive, name: &str) -> Option<&'a str> {
    let child = block.children().iter().find(|child| child.name == name)?;
    Some(child.argument(0))
}

/// Whether Kong fills in an address of this server.
fn listens_as_configured(server: &Directive) -> bool {
    let mut children = server.children().iter();
    children.any(|child| child.name == "listen" && is_filled_in(child.argument(0)))
}

/// Whether this directive is one with which Kong does its ordinary work.
pub fn is_kongs_directive(directive: &Directive, block: NginxBlock) -> bool {
    if let DirectiveBody::Lua(code) = &directive.body {
        return is_kongs_code(code);
    }

    let (first, second) = (directive.argument(0), directive.argument(1));
    match directive.name.as_str() {
        "server" if block == NginxBlock::Upstream => first.starts_with("0.0.0.1"),
        "server" => is_for_other_kong_processes(directive),
        "listen" => first == FILLED_IN || first.starts_with("unix:") && is_filled_in(first),
        "server_name" => first.starts_with("kong"),
        "lua_shared_dict" => ["kong", "stream_kong", "wrpc_"]
            .iter()
            .any(|start| first.starts_with(start)),
        "log_format" => matches!(first, "kong_log_format" | "basic"),
        "wasm" => block == NginxBlock::Main,
        "set_real_ip_from" if first == "unix:" => true,
        name if FROM_SETTINGS.contains(&name) => first.starts_with(FILLED_IN),

        // The proxy
        "set" => {
            let is_kongs = ["$upstream_", "$kong_", "$ctx_ref", "$grpc_authority"]
                .iter()
                .any(|start| first.starts_with(start));
            is_kongs && matches!(second, "" | "1" | "http" | "grpc" | "unbuffered")
        }
        "proxy_set_header" | "grpc_set_header" => {
            let header = first.to_ascii_lowercase().replace('-', "_");
            match header.as_str() {
                "x_real_ip" => second == "$remote_addr",
                "x_kong_request_id" => second == "$kong_request_id",
                _ => second.strip_prefix("$upstream_") == Some(header.as_str()),
            }
        }
        "proxy_pass" | "grpc_pass" => {
            first.contains("kong_upstream") || first.starts_with("$kong_")
        }
        "proxy_ssl_name" | "grpc_ssl_name" => matches!(first, "$upstream_host" | "$tls_sni_name"),
        "internal" if block == NginxBlock::InternalLocation => true,
        "proxy_protocol" | "proxy_ssl" | "ssl_preread" => block == NginxBlock::Stream,

        // The other servers
        "return" => first == "200" && second.starts_with("User-agent:"),
        "stub_status" => true,
        "add_header" | "root" | "sub_filter" | "try_files" => block == NginxBlock::GuiServer,
        _ => false,
    }
}

/// Whether this is a server for Kong's workers or for the nodes of its hybrid mode.
fn is_for_other_kong_processes(server: &Directive) -> bool {
    let mut children = server.children().iter();
    let is_local = children.all(|child| child.name != "listen" || is_socket_of_kong(child));

    // Clients of TLS passthrough also reach a server through a local socket.
    let has_clients = child_value(server, "preread_by_lua_block").is_some();
    let is_hybrid = child_value(server, "server_name") == Some("kong_cluster_listener");
    listens_as_configured(server) && (is_hybrid || is_local && !has_clients)
}

fn is_socket_of_kong(listen: &Directive) -> bool {
    listen.argument(0).starts_with("unix:") && is_filled_in(listen.argument(0))
}

fn is_kongs_code(code: &str) -> bool {
    let is_part_of_word = |c: char| c.is_alphanumeric() || c == '_' || c == '.';
    let words = code.split(|c| !is_part_of_word(c));
    words
        .filter(|word| !word.is_empty())
        .all(|word| word.starts_with("Kong.") || WORDS_OF_KONGS_CODE.contains(&word))
}
