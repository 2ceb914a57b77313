//! The cookie of `sticky-sessions`. Its value is a hash of the target's address, so that no node
//! has to remember sessions, and all nodes agree.

use std::net::{IpAddr, SocketAddr};

use troop_http::{Headers, cookie};
use troop_model::Upstream;
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StickyCookie {
    name: String,
    path: String,
    /// From the upstream's name, as its ID can differ between nodes without a database.
    seed: u64,
}

impl StickyCookie {
    /// `None` if the upstream has another algorithm.
    pub fn of(upstream: &Upstream) -> Option<Self> {
        if upstream.algorithm.as_deref() != Some("sticky-sessions") {
            return None;
        }
        let path = upstream.sticky_sessions_cookie_path.as_deref();
        Some(Self {
            name: upstream.sticky_sessions_cookie.as_deref()?.to_owned(),
            path: path.unwrap_or("/").to_owned(),
            seed: xxh3_64_with_seed(upstream.name.as_bytes(), 0),
        })
    }

    /// Recognizes the address that a request's cookie stands for. `None` without a valid cookie.
    pub fn named_by(&self, headers: &Headers) -> Option<impl Fn(SocketAddr) -> bool + use<>> {
        let text = cookie::texts(headers, &self.name).next()?;
        let (wanted, seed) = (u64::from_str_radix(text, 16).ok()?, self.seed);
        Some(move |address| hash(address, seed) == wanted)
    }

    /// The value of the `Set-Cookie` header that starts a session with this address.
    pub fn header(&self, address: SocketAddr, is_secure: bool) -> String {
        let (name, path, value) = (&self.name, &self.path, hash(address, self.seed));
        let secure = if is_secure { "; Secure" } else { "" };
        format!("{name}={value:016x}; Path={path}; SameSite=Lax; HttpOnly{secure}")
    }
}

/// Cookies outlive upgrades, so this must never change.
fn hash(address: SocketAddr, seed: u64) -> u64 {
    let ip = match address.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    xxh3_64_with_seed(&ip.octets(), seed ^ u64::from(address.port()))
}
