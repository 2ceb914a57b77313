//! Keeps a service's own address out of the `Location` of its responses, as nginx's
//! `proxy_redirect` does.

use troop_http::message::path_of;
use troop_http::path::normalize;
use troop_http::percent::encode_controls;
use troop_model::reserved_tags::KEEP_REDIRECTS;
use troop_plugin::Exchange;
use troop_snapshot::{SelectedAddress, ServiceEntry, Snapshot};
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
    let (location, scheme) = (x.response.headers.get_str("location")?, &x.upstream.scheme);
    let url = if location.starts_with("//") {
        Url::parse(&format!("{scheme}:{location}")).ok()?
    } else {
        Url::parse(location).ok()?
    };

    // An application may take the scheme from `X-Forwarded-Proto`, and keep its own port.
    let names = |authority: &str| {
        Url::parse(&format!("{scheme}://{authority}")).is_ok_and(|own| {
            own.origin() == url.origin()
                || own.port().is_some() && (own.host(), own.port()) == (url.host(), url.port())
        })
    };

    // With `preserve_host`, the service names the gateway.
    let is_internal = (names(&service.host(x, selected)) || names(&selected.address.to_string()))
        && !x.request.headers.get_str("host").is_some_and(names);
    let is_provider = x.upstream.options.as_ref().is_some_and(|it| it.is_provider);
    if !is_internal || is_provider || KEEP_REDIRECTS.is_in(x.route.as_ref()?.tags.as_ref()) {
        return None;
    }

    let (asked, sent) = (encode_controls(&x.path), path_of(&x.upstream.target));
    let snapshot = x.configuration.as_any().downcast_ref::<Snapshot>()?;
    let path = public_path(url.path(), &asked, sent)?;
    (snapshot.has_same_service_at(x, &normalize(&path)))
        .then(|| format!("{path}{}", &url[Position::AfterPath..]))
}

/// Undoes for `path` what has turned the path that the client `asked` for into the one that was
/// `sent`. Returns `None` if the service isn't offered there.
fn public_path(path: &str, asked: &str, sent: &str) -> Option<String> {
    fn below<'a>(path: &'a str, start: &str) -> Option<&'a str> {
        let rest = path.strip_prefix(start)?;
        (rest.is_empty() || rest.starts_with('/')).then_some(rest)
    }

    // What is left without their common end has replaced each other.
    let (mut outer, mut inner) = (asked.trim_end_matches('/'), sent.trim_end_matches('/'));
    while let (Some(a), Some(b)) = (outer.rsplit_once('/'), inner.rsplit_once('/'))
        && a.1 == b.1
    {
        (outer, inner) = (a.0, b.0);
    }

    // An application that knows its prefix has already added it, unless its own paths start so.
    let with_prefix = below(path, outer).filter(|_| below(sent, outer).is_none());
    let rest = match inner {
        "" => with_prefix.unwrap_or(path),
        _ => below(path, inner).or(with_prefix)?,
    };

    // Clients would take the start of a path with two slashes for a host.
    let joined = format!("{outer}{rest}");
    Some(format!("/{}", joined.trim_start_matches(['/', '\\'])))
}

#[cfg(test)]
mod tests {
    use super::public_path;

    #[test]
    fn a_path_of_the_service_gets_the_prefix_of_the_route() {
        for (path, asked, sent, expected) in [
            ("/items/", "/api/items", "/items", Some("/api/items/")),
            ("/api/items/", "/api/items", "/items", Some("/api/items/")),
            ("/api/a/", "/api/api/a", "/api/a", Some("/api/api/a/")),
            ("/apiary", "/api", "/", Some("/api/apiary")),
            ("/v1/items", "/api/a/b", "/v1/a/b", Some("/api/items")),
            ("/v1", "/a", "/v1/a", Some("/")),
            ("/login", "/api/a", "/v1/a", None),
            ("//evil.test/", "/", "/", Some("/evil.test/")),
        ] {
            assert_eq!(
                public_path(path, asked, sent).as_deref(),
                expected,
                "{path}"
            );
        }
    }
}
