//! Groups the listeners and host names of an object, so that it needs as few routes as possible.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::matches::quoted;
use crate::translate::gateway::attached::{Attachment, ClientCertificate};

/// The greatest [`Audience::host_rank`], which is that of names without a wildcard.
const EXACT_HOST: u8 = u8::MAX;

/// Listeners and host names that one route can serve.
#[derive(PartialEq)]
pub struct Audience<'a> {
    pub listeners: Vec<Rc<str>>,
    /// Empty for all hosts.
    pub hostnames: Vec<&'a str>,
    /// The precedence of the host names: 0 for all hosts, and the length of a wildcard.
    pub host_rank: u8,
    pub client_certificate: ClientCertificate,
}

/// The audiences of an object. Usually there is only one.
pub fn of<'a>(attachments: &[Attachment<'a>]) -> Vec<Audience<'a>> {
    let mut audiences: Vec<Audience> = Vec::new();

    for attachment in attachments {
        let mut by_rank: BTreeMap<u8, Vec<&str>> = BTreeMap::new();
        for hostname in &attachment.hostnames {
            by_rank.entry(rank(hostname)).or_default().push(hostname);
        }
        if by_rank.is_empty() {
            by_rank.insert(0, Vec::new());
        }

        let client_certificate = attachment.client_certificate;
        for (host_rank, hostnames) in by_rank.into_iter().rev() {
            let listener = Rc::clone(&attachment.listener);
            let same = audiences.iter_mut().find(|known| {
                known.hostnames == hostnames && known.client_certificate == client_certificate
            });
            match same {
                Some(same) => same.listeners.push(listener),
                None => audiences.push(Audience {
                    listeners: vec![listener],
                    hostnames,
                    host_rank,
                    client_certificate,
                }),
            }
        }
    }
    audiences
}

fn rank(hostname: &str) -> u8 {
    match hostname.starts_with('*') {
        true => hostname.len().min(usize::from(EXACT_HOST - 1)) as u8,
        false => EXACT_HOST,
    }
}

/// The condition for one host name, which can have a wildcard.
pub fn host_term(name: &str) -> String {
    match name.strip_prefix('*') {
        Some(suffix) => format!("http.host =^ {}", quoted(suffix)),
        None => format!("http.host == {}", quoted(name)),
    }
}

impl Audience<'_> {
    /// The condition for the request's host, unless all hosts match.
    pub fn host_condition(&self) -> Option<String> {
        let alternatives = self.hostnames.iter().map(|name| host_term(name));
        let mut alternatives = Vec::from_iter(alternatives);
        match alternatives.len() {
            0 | 1 => alternatives.pop(),
            _ => Some(format!("({})", alternatives.join(" || "))),
        }
    }
}
