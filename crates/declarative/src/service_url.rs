//! The parts of a service's `url` that Kong ignores.
//!
//! The Admin API rejects them, because they would be lost. In a document, they only cause a
//! warning, so that a gateway starts with a file that Kong starts with.

use schema::{Object, Value};

/// Removes these parts from a service, and returns their names for the warning.
pub fn remove_ignored_parts(service: &mut Object) -> Vec<&'static str> {
    let mut removed = Vec::new();
    let Some(Value::String(url)) = service.get_mut("url") else {
        return removed;
    };

    for (separator, name) in [('#', "#fragment in url"), ('?', "?query in url")] {
        if let Some(start) = url.find(separator) {
            url.truncate(start);
            removed.push(name);
        }
    }

    if let Some((scheme, rest)) = url.split_once("://")
        && let Some((user, _)) = rest
            .split('/')
            .next()
            .and_then(|host| host.rsplit_once('@'))
    {
        *url = format!("{scheme}://{}", &rest[user.len() + 1..]);
        removed.push("user:password in url");
    }
    removed
}
