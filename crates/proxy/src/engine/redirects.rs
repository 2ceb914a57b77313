//! Keeps a service's own address out of the `Location` of its responses, as nginx's
//! `proxy_redirect` does.

use troop_model::reserved_tags::KEEP_REDIRECTS;
use troop_plugin::Exchange;
use troop_snapshot::{SelectedAddress, ServiceEntry};
use url::{Position, Url};

/// Call it when the headers of a response have arrived.
#[inline]
pub(super) fn hide_internal_address(
    x: &mut Exchange,
    service: &ServiceEntry,
    selected: &SelectedAddress,
) {
    if matches!(x.response.status, 201 | 202 | 300..=303 | 307 | 308)
        && let Some(location) = public_location(x, service, selected)
    {
        x.response.headers.set("Location", location);
    }
}

/// Turns a URL of the service into the path at which the client reaches it.
#[cold]
fn public_location(
    x: &Exchange,
    service: &ServiceEntry,
    selected: &SelectedAddress,
) -> Option<String> {
    let url = Url::parse(x.response.headers.get_str("location")?).ok()?;
    let names = |authority: &str| {
        let own = Url::parse(&format!("{}://{authority}", x.upstream.scheme));
        own.is_ok_and(|own| own.origin() == url.origin())
    };

    // With `preserve_host`, the service names the gateway.
    let is_internal = (names(&service.host(x, selected)) || names(&selected.address.to_string()))
        && !x.request.headers.get_str("host").is_some_and(names);
    let is_provider = x.upstream.options.as_ref().is_some_and(|it| it.is_provider);
    if !is_internal || is_provider || KEEP_REDIRECTS.is_in(x.route.as_ref()?.tags.as_ref()) {
        return None;
    }

    let service_path = x.service.as_ref()?.path.as_deref().unwrap_or_default();
    let prefix = x.upstream.prefix.as_deref().unwrap_or_default();
    let path = public_path(url.path(), service_path, prefix)?;
    Some(format!("{path}{}", &url[Position::AfterPath..]))
}

/// Undoes what routing does to a path. Returns `None` if the service isn't offered there.
fn public_path(path: &str, service_path: &str, prefix: &str) -> Option<String> {
    let below = |start: &str| {
        let rest = path.strip_prefix(start.trim_end_matches('/'))?;
        (rest.is_empty() || rest.starts_with('/')).then_some(rest)
    };

    // An application that knows its prefix has already added it.
    let prefix = prefix.trim_end_matches('/');
    let of_application = below(prefix).filter(|_| !prefix.is_empty());
    let rest = match service_path.trim_end_matches('/') {
        "" => of_application.unwrap_or(path),
        own => below(own).or(of_application)?,
    };

    // Clients would take the start of a path with two slashes for a host.
    let joined = format!("{prefix}{rest}");
    Some(format!("/{}", joined.trim_start_matches(['/', '\\'])))
}

#[cfg(test)]
mod tests {
    use super::public_path;

    #[test]
    fn a_path_of_the_service_gets_the_prefix_of_the_route() {
        for (path, service_path, prefix, expected) in [
            ("/items/", "", "/api", Some("/api/items/")),
            ("/api/items/", "/", "/api/", Some("/api/items/")),
            ("/apiary", "", "/api", Some("/api/apiary")),
            ("/v1/items", "/v1", "/api", Some("/api/items")),
            ("/v1", "/v1/", "", Some("/")),
            ("/login", "/v1", "/api", None),
            ("//evil.test/", "", "", Some("/evil.test/")),
        ] {
            let found = public_path(path, service_path, prefix);
            assert_eq!(found.as_deref(), expected, "{path}");
        }
    }
}
