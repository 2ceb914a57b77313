//! Who can reach the Admin API.

use std::net::SocketAddr;

use troop_model::listen::Listen;

use crate::Settings;
use crate::value::{ClientVerification, RbacEnforcement, Role};

impl Settings {
    /// Addresses of the Admin API that other machines can reach without a client certificate.
    pub fn public_admin_addresses(&self) -> Vec<SocketAddr> {
        let verifies = self.nginx_admin_ssl_verify_client == ClientVerification::On;
        let listeners = self.admin_listen.iter();
        listeners
            .filter(|listen| !(listen.address.ip().is_loopback() || listen.ssl && verifies))
            .map(|listen| listen.address)
            .collect()
    }

    /// Whether the console must be available. By default, a node also starts without it.
    pub fn requires_console(&self) -> bool {
        self.explicit.contains("admin_gui_listen") && self.role != Role::DataPlane
    }

    /// Addresses of the console. By default, there are only any if the Admin API can also be used
    /// without a client certificate, as the console contains it.
    pub fn console_listen(&self) -> &[Listen] {
        let verifies = self.nginx_admin_ssl_verify_client == ClientVerification::On;
        let mut listeners = self.admin_listen.iter();
        if self.requires_console() || listeners.any(|listen| !(listen.ssl && verifies)) {
            &self.admin_gui_listen
        } else {
            &[]
        }
    }

    /// Warnings about entries of `admin_gui_url` that match no web page. Kong accepts any text.
    pub(super) fn admin_gui_url_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for url in &self.admin_gui_url {
            if !url.starts_with("http://") && !url.starts_with("https://") {
                warnings.push(format!(
                    "admin_gui_url: '{url}' lets no web page call the Admin API: begin it with \
                     http:// or https://"
                ));
            }
        }
        warnings
    }

    /// A warning if these settings let anyone control the gateway.
    pub fn admin_api_warning(&self) -> Option<String> {
        let is_off = self.enforce_rbac == Some(RbacEnforcement::Off);
        let public = self.public_admin_addresses();
        let address = public.first().filter(|_| is_off)?;
        Some(format!(
            "admin_listen: {address} can be reached by other machines. Because of enforce_rbac = \
             off, everyone who can reach it controls the gateway"
        ))
    }
}
