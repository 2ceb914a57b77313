//! Name constraints (RFC 5280, section 4.2.1.10) for host names that `webpki` doesn't check.
//!
//! It only applies them to alternative names of the type DNS. But a host can also be in the common
//! name, or in an alternative name of another type that has the same text.

use std::net::IpAddr;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, GeneralSubtree, NameConstraints};

use crate::certificate::Violation;

/// The domains for which a CA may issue certificates.
pub(crate) struct DomainConstraints<'a> {
    permitted: Vec<&'a str>,
    excluded: Vec<&'a str>,
}

impl<'a> DomainConstraints<'a> {
    /// `None` if there are only constraints for other kinds of names.
    pub fn of(constraints: &NameConstraints<'a>) -> Option<Self> {
        let permitted = domains(&constraints.permitted_subtrees);
        let excluded = domains(&constraints.excluded_subtrees);
        let is_empty = permitted.is_empty() && excluded.is_empty();
        (!is_empty).then_some(Self {
            permitted,
            excluded,
        })
    }

    pub fn check(&self, host: &str) -> Result<(), Violation> {
        let contains = |domain: &&str| is_within(host, domain);
        if !self.permitted.is_empty() && !self.permitted.iter().any(contains) {
            return Err("permitted subtree violation");
        }
        if self.excluded.iter().any(contains) {
            return Err("excluded subtree violation");
        }
        Ok(())
    }
}

/// Whether a CA may issue a certificate with these names. Wildcards count as hosts.
pub fn allow(authority: &X509Certificate, names: &[String]) -> bool {
    let Ok(constraints) = authority.name_constraints() else {
        return false;
    };

    let domains = constraints.and_then(|constraints| DomainConstraints::of(constraints.value));
    let mut hosts = names
        .iter()
        .filter(|name| is_host_name(&name.replace('*', "")) && name.parse::<IpAddr>().is_err());
    domains.is_none_or(|domains| hosts.all(|host| domains.check(host).is_ok()))
}

/// As in OpenSSL, names such as `anna` and `Anna B. Smith` aren't those of hosts.
pub(crate) fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    name.contains('.') && name.bytes().all(is_allowed)
}

fn domains<'a>(subtrees: &Option<Vec<GeneralSubtree<'a>>>) -> Vec<&'a str> {
    let names = subtrees.iter().flatten().map(|subtree| &subtree.base);
    let domains = names.filter_map(|name| match name {
        GeneralName::DNSName(domain) => Some(*domain),
        _ => None,
    });
    domains.collect()
}

/// A domain that starts with a dot only contains its subdomains.
fn is_within(name: &str, domain: &str) -> bool {
    let (name, domain) = (name.to_ascii_lowercase(), domain.to_ascii_lowercase());
    name.strip_suffix(&domain).is_some_and(|start| {
        start.is_empty() || start.ends_with('.') || domain.is_empty() || domain.starts_with('.')
    })
}
