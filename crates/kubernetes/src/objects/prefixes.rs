//! Tells from the name of an annotation which ingress controller it is meant for.

use schema::closest;

/// The domains of the annotations of other ingress controllers. Their subdomains count too.
const OTHER_CONTROLLERS: &[&str] = &[
    "apisix.apache.org",
    "haproxy-ingress.github.io",
    "haproxy.com",
    "haproxy.org",
    "higress.io",
    "ingress.cilium.io",
    "ingress.citrix.com",
    // ingress-nginx, Traefik, and the load balancers of AWS and Azure have subdomains of this one.
    "ingress.kubernetes.io",
    "ingress.pomerium.io",
    "nginx.com",
    "nginx.org",
    "projectcontour.io",
    "zalando.org",
];

/// Whether a name has Kong's prefix, or what looks like a misspelling of it.
pub fn is_for_kong(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let parts = name.split_once('/').or_else(|| name.rsplit_once('.'));
    let prefix = parts.map_or("", |(prefix, _)| prefix);

    // In a name such as `kong.example.com/team`, only the subdomain is Kong's.
    let mut domain = prefix.rsplit('.').take(2);
    name.contains("konghq")
        || domain.any(|label| label == "kong" || closest(label, ["konghq"]).is_some())
}

/// The name without its prefix, if that is the prefix of another ingress controller.
pub fn of_other_controller(name: &str) -> Option<&str> {
    let (prefix, short_name) = name.split_once('/')?;
    let mut domains = OTHER_CONTROLLERS.iter();
    let is_known = domains.any(|domain| {
        let subdomain = prefix.strip_suffix(domain);
        subdomain.is_some_and(|subdomain| subdomain.is_empty() || subdomain.ends_with('.'))
    });
    is_known.then_some(short_name)
}
