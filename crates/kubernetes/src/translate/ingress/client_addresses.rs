//! Warns about Ingresses that depend on the addresses of clients, if Troop doesn't get those.

use super::{Draft, Source};
use crate::translate::Pass;
use crate::{Kind, ObjectRef};

const IP_RESTRICTION: &str = "ip-restriction";
/// The plugins that annotations of ingress-nginx configure to count by address.
const LIMITS: [&str; 2] = ["concurrency-limiting", "rate-limiting-advanced"];

impl Pass<'_> {
    pub(super) fn warn_about_client_addresses(&mut self, source: &Source, draft: &Draft) {
        if !self.hides_client_addresses {
            return;
        }

        let ingress = source.object;
        let service = draft.backend.service.as_ref().and_then(|backend| {
            let id = ObjectRef::new(Kind::Service, &ingress.id.namespace, &backend.name);
            self.objects.get(&id)
        });
        let mut named = source.plugins.iter().map(|plugin| plugin.spec);
        let mut annotated = source.nginx.iter().flat_map(|effects| &effects.plugins);
        let uses_addresses = self.is_inherited(IP_RESTRICTION, service)
            || named.any(|spec| spec.plugin == IP_RESTRICTION && !spec.disabled)
            || annotated
                .any(|plugin| plugin.name == IP_RESTRICTION || LIMITS.contains(&plugin.name));

        if uses_addresses {
            let message = "Troop sees the addresses of Kubernetes nodes instead of those of \
                clients, so an allow list of private networks admits everybody; set \
                externalTrafficPolicy to Local on the proxy's Service, or set trusted_ips if a \
                load balancer reports the addresses";
            self.warn(ingress, "", message);
        }
    }
}
