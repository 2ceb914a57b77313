//! Whether the certificate of a service is verified.

use troop_model::Service;
use troop_model::reserved_tags::OWNER;

/// Whether a service's certificate is verified, and who has decided that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verification {
    /// The service or the node's setting asks for it.
    Requested,
    /// Nothing says whether to verify it.
    ByDefault,
    Off,
}

impl Verification {
    /// `of_node` is the setting `nginx_proxy_proxy_ssl_verify`.
    pub fn of(service: &Service, of_node: Option<bool>) -> Self {
        let names_authority = service.ca_certificates.iter().flatten().next().is_some();
        let of_service = service.tls_verify.or(names_authority.then_some(true));
        match of_service.or(of_node) {
            Some(true) => Self::Requested,
            Some(false) => Self::Off,
            // A Kubernetes Service leads to the addresses of pods, so there is no name to check.
            // For an external name, the controller sets `tls_verify`.
            None if service.uses_tls() && OWNER.is_in(service.tags.as_ref()) => Self::Off,
            None => Self::ByDefault,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pods_are_only_verified_on_request() {
        let service = |tags: &[&str]| -> Service {
            let fields = json!({"id": uuid::Uuid::nil(), "created_at": 0, "updated_at": 0,
                "protocol": "https", "host": "a.shop.443.svc", "port": 443, "enabled": true,
                "tags": tags});
            serde_json::from_value(fields).expect("a service")
        };
        let (pods, other) = (service(&["troop:owner=Service:shop:a"]), service(&[]));

        assert_eq!(Verification::of(&other, None), Verification::ByDefault);
        assert_eq!(Verification::of(&pods, None), Verification::Off);
        assert_eq!(Verification::of(&pods, Some(true)), Verification::Requested);
    }
}
