//! Decides whether Troop can do without a user's own `server` or `map` block.

use std::collections::BTreeSet;

use super::syntax::{Directive, DirectiveBody};
use super::{FoundDirective, is_variable_of_kong};
use crate::Settings;

/// The blocks that define the variable in their last argument.
const DEFINITIONS: [&str; 3] = ["geo", "map", "split_clients"];

/// What the harmlessness of a block depends on.
pub(super) struct BlockContext {
    /// The ports on which Troop listens.
    ports: BTreeSet<u16>,
    /// The variables that directives read, in lower case.
    read_variables: BTreeSet<String>,
}

impl BlockContext {
    pub(super) fn of(settings: &Settings, found: &[FoundDirective]) -> Self {
        let listeners = settings.listeners().into_iter();
        let ports = listeners.map(|(_, listen)| listen.address.port());

        let mut read_variables = BTreeSet::new();
        for found in found {
            add_read_variables(&found.directive, &mut read_variables);
        }
        for (name, text) in &settings.texts {
            if name.ends_with("log_format") || name.ends_with("access_log") {
                read_variables.extend(variables_in(text));
            }
        }

        Self {
            ports: ports.chain(settings.console_ports()).collect(),
            read_variables,
        }
    }

    /// Whether omitting this block lets nobody in.
    pub(super) fn is_harmless(&self, block: &Directive) -> bool {
        if block.name == "server" {
            return self.has_own_ports(block) && !runs_kong(block);
        }

        // The directive that reads the variable is judged by itself. If there is none, the variable
        // is meant for Lua code, which may reject requests with it.
        defined_variable(block)
            .is_some_and(|name| self.read_variables.contains(&name) && !is_variable_of_kong(&name))
    }

    /// Whether none of a server's requests would reach Troop.
    fn has_own_ports(&self, server: &Directive) -> bool {
        let mut listens = false;
        for child in server.children() {
            let argument = child.argument(0);
            match child.name.as_str() {
                "listen" if argument.starts_with("unix:") => listens = true,
                "listen" => {
                    let port = argument
                        .rsplit(':')
                        .next()
                        .and_then(|end| end.parse::<u16>().ok());
                    if port.is_none_or(|port| self.ports.contains(&port)) {
                        return false;
                    }
                    listens = true;
                }
                // The file may have further ports.
                "include" if !argument.ends_with("mime.types") => return false,
                _ => {}
            }
        }
        listens
    }
}

/// Whether this is one of Kong's own servers with a fixed address, or a part of one. Troop would
/// serve the same at the address of its setting, without that server's restrictions.
fn runs_kong(directive: &Directive) -> bool {
    match &directive.body {
        DirectiveBody::Lua(code) => {
            // Kong's manual and chart had a server for metrics, which Troop has on the status API.
            let code = code.replace("kong.plugins.prometheus.", "");
            code.to_ascii_lowercase().contains("kong.")
        }
        DirectiveBody::Block(children) => children.iter().any(runs_kong),
        DirectiveBody::None => {
            let name = directive.argument(0);
            directive.name == "server_name"
                && matches!(name, "kong" | "kong_admin" | "kong_gui" | "kong_status")
        }
    }
}

fn defined_variable(block: &Directive) -> Option<String> {
    let last = block.arguments.last();
    let last = last.filter(|_| DEFINITIONS.contains(&block.name.as_str()))?;
    Some(last.strip_prefix('$')?.to_ascii_lowercase())
}

fn add_read_variables(directive: &Directive, variables: &mut BTreeSet<String>) {
    let count = directive.arguments.len() - usize::from(defined_variable(directive).is_some());
    for argument in &directive.arguments[..count] {
        variables.extend(variables_in(argument));
    }
    for child in directive.children() {
        add_read_variables(child, variables);
    }
}

/// The names in each `$name` and `${name}`.
fn variables_in(text: &str) -> impl Iterator<Item = String> {
    text.split('$').skip(1).map(|rest| {
        let characters = rest.trim_start_matches('{').chars();
        let name = characters.take_while(|c| c.is_ascii_alphanumeric() || *c == '_');
        name.map(|c| c.to_ascii_lowercase()).collect()
    })
}
