//! The nginx directives that add, replace and remove the headers of the proxy's responses.
//!
//! They all become entries of `nginx_proxy_add_header`, so that a gateway without them has nothing
//! more to check. As in `more_set_headers`, an entry without a value removes the header.

use troop_http::directives::{FixedHeader, FixedHeaders};
use troop_http::syntax::is_token;

use super::NginxBlock;
use super::syntax::Directive;

/// The directives that this module applies.
pub const DIRECTIVES: [&str; 4] = [
    "add_header",
    "more_clear_headers",
    "more_set_headers",
    "proxy_hide_header",
];

/// Without these headers, a client would misread the response.
const ESSENTIAL: [&str; 6] = [
    "connection",
    "content-encoding",
    "content-length",
    "grpc-status",
    "transfer-encoding",
    "upgrade",
];

/// What the names of the headers start with that make a browser or a cache protect a response.
const PROTECTIVE: [&str; 9] = [
    "cache-control",
    "content-security-policy",
    "cross-origin-",
    "permissions-policy",
    "referrer-policy",
    "strict-transport-security",
    "vary",
    "x-content-type-options",
    "x-frame-options",
];

/// Whether responses are less protected without this header.
pub fn is_protective(header: &str) -> bool {
    let header = header.to_ascii_lowercase();
    PROTECTIVE.iter().any(|start| header.starts_with(start))
}

/// Adds the entries for those of the directives that Troop can apply.
pub fn apply<'a>(
    directives: impl Iterator<Item = (&'a Directive, NginxBlock)>,
    present: &mut Vec<FixedHeader>,
) {
    // nginx runs `proxy_hide_header` first and `add_header` last, wherever they are written.
    let mut added = std::mem::take(present);
    for (directive, block) in directives {
        let new = entries(directive, block).unwrap_or_default();
        match directive.name.as_str() {
            "proxy_hide_header" => *present = [new, std::mem::take(present)].concat(),
            "add_header" if contains(&added, &new) => {}
            "add_header" => added.extend(new),
            _ => present.extend(new),
        }
    }
    present.append(&mut added);
}

pub fn is_applied(directive: &Directive, block: NginxBlock, present: &[FixedHeader]) -> bool {
    entries(directive, block).is_some_and(|entries| contains(present, &entries))
}

fn contains(all: &[FixedHeader], part: &[FixedHeader]) -> bool {
    part.iter().all(|entry| all.contains(entry))
}

/// The entries that do what a directive does. `None` if there are none, as for a value with a
/// variable, or for an option such as `-s 404`.
fn entries(directive: &Directive, block: NginxBlock) -> Option<Vec<FixedHeader>> {
    if block.depth().is_none() && block != NginxBlock::InternalLocation {
        return None;
    }

    let arguments = &directive.arguments;
    match directive.name.as_str() {
        "add_header" => additions(arguments),
        "more_clear_headers" => arguments.iter().map(|name| removal(name)).collect(),
        "more_set_headers" => {
            let mut entries = Vec::new();
            for argument in arguments {
                let (name, value) = argument.split_once(':').unwrap_or((argument, ""));
                entries.push(removal(name)?);
                entries.extend(additions(&[name, value, "always"].map(str::to_owned))?);
            }
            Some(entries)
        }
        "proxy_hide_header" if can_hide(directive.argument(0)) => {
            Some(vec![removal(directive.argument(0))?])
        }
        _ => None,
    }
}

/// Entries apply after plugins, while nginx only hides what the upstream has sent. So this is
/// limited to the headers that describe a server, unlike those that plugins such as `cors` set.
fn can_hide(header: &str) -> bool {
    let header = header.to_ascii_lowercase();
    let describes_server = header.starts_with("x-") || header == "server" || header == "via";
    describes_server && !is_protective(&header) && !header.ends_with('*')
}

fn additions(arguments: &[String]) -> Option<Vec<FixedHeader>> {
    let headers: FixedHeaders = super::quoted(arguments).parse().ok()?;
    Some(headers.added)
}

/// The entry that removes a header. A final `*` stands for any ending.
fn removal(name: &str) -> Option<FixedHeader> {
    let name = name.trim_end_matches(':').to_ascii_lowercase();
    let is_essential = match name.strip_suffix('*') {
        Some(start) => ESSENTIAL.iter().any(|header| header.starts_with(start)),
        None => ESSENTIAL.contains(&name.as_str()),
    };

    let is_header = is_token(name.as_bytes()) && !name.starts_with('-');
    (is_header && !is_essential).then(|| FixedHeader {
        name,
        value: String::new(),
        always: true,
    })
}
