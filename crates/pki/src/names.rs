//! Checks that a certificate is for a host, which may also be in its common name.

use std::net::IpAddr;

use rustls::CertificateError;
use rustls::pki_types::ServerName;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

/// Whose rules decide when common names count.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum NameRules {
    /// All of them count if there are no DNS names.
    OpenSsl,
    /// The first one counts if no alternative name is of the same kind as the host.
    Libpq,
}

/// Fails unless a certificate is for a name or an address.
pub fn verify_name(
    certificate: &X509Certificate<'_>,
    expected: &ServerName<'_>,
    rules: NameRules,
) -> Result<(), CertificateError> {
    let (mut names, mut addresses) = (Vec::new(), Vec::new());
    let alternatives = certificate.subject_alternative_name();
    let alternatives = alternatives.map_err(|_| CertificateError::BadEncoding)?;
    for name in alternatives.iter().flat_map(|all| &all.value.general_names) {
        match name {
            GeneralName::DNSName(name) => names.push(*name),
            GeneralName::IPAddress(bytes) => addresses.push(ip_address(bytes)),
            _ => {}
        }
    }

    let host = expected.to_str();
    let address = host.parse::<IpAddr>().ok();
    let (uses_common_names, maximum) = match rules {
        NameRules::OpenSsl => (names.is_empty(), usize::MAX),
        NameRules::Libpq if address.is_some() => (addresses.is_empty(), 1),
        NameRules::Libpq => (names.is_empty(), 1),
    };
    if uses_common_names {
        let common_names = certificate.subject().iter_common_name().take(maximum);
        names.extend(common_names.filter_map(|name| name.as_str().ok()));
    }

    let is_covered = match address {
        Some(_) => addresses.contains(&address) || names.contains(&&*host),
        None => names.iter().any(|name| covers(name, &host)),
    };
    if is_covered {
        return Ok(());
    }

    let names = names.into_iter().map(str::to_owned);
    Err(CertificateError::NotValidForNameContext {
        expected: expected.to_owned(),
        presented: names
            .chain(addresses.iter().flatten().map(IpAddr::to_string))
            .collect(),
    })
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

/// Whether a name in a certificate stands for a host. A wildcard stands for exactly one label.
fn covers(name: &str, host: &str) -> bool {
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent),
        _ => name.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;
    use crate::certificate::parse;

    #[test]
    fn the_rules_decide_when_the_common_name_counts() {
        // Each case has one result for each of the rules.
        for (common_name, alternative, host, expected) in [
            ("a.test", None, "A.test", [true, true]),
            ("a.test", None, "a.test.", [true, true]),
            ("a.test", Some("b.test"), "a.test", [false, false]),
            ("a.test", Some("10.0.0.1"), "a.test", [true, true]),
            ("a.test", Some("10.0.0.1"), "10.0.0.1", [true, true]),
            ("10.0.0.1", Some("b.test"), "10.0.0.1", [false, true]),
            ("10.0.0.1", Some("10.0.0.2"), "10.0.0.1", [true, false]),
            ("*.a.test", None, "b.a.test", [true, true]),
            ("*.a.test", None, "c.b.a.test", [false, false]),
            ("*.a.test", None, "a.test", [false, false]),
            ("*.0.0.1", None, "10.0.0.1", [false, false]),
        ] {
            let alternatives: Vec<_> = alternative.into_iter().map(str::to_owned).collect();
            let mut fields = CertificateParams::new(alternatives).unwrap();
            fields
                .distinguished_name
                .push(DnType::CommonName, common_name);
            let certificate = fields.self_signed(&KeyPair::generate().unwrap()).unwrap();

            let (parsed, name) = (parse(certificate.der()).unwrap(), host.try_into().unwrap());
            let results = [NameRules::OpenSsl, NameRules::Libpq]
                .map(|rules| verify_name(&parsed, &name, rules).is_ok());
            assert_eq!(results, expected, "{common_name} {alternative:?} {host}");
        }
    }
}
