//! Request headers that a service's response may depend on, although it is usually not declared in
//! `Vary`.

use troop_http::syntax::same;

/// Whether a header identifies the client (`Authorization`, `Cookie`, `X-Api-Key`, `X-Tenant-ID`),
/// or overrides the request's host, path, scheme or method (`Forwarded`, `X-Forwarded-Host`,
/// `X-Original-URL`, `X-HTTP-Method-Override`).
///
/// As services use different names, this checks the words in a name. An unnecessary match only
/// costs some cache hits. A missing one would allow a client to influence the responses that others
/// receive.
pub fn identifies_client(name: &[u8]) -> bool {
    if same(name, b"accept") {
        return true;
    }
    let tells = name
        .split(|b| !b.is_ascii_alphanumeric())
        .any(is_identifying_word);
    // these differ for every client and are always sent by browsers or load balancers
    tells
        && !same(name, b"user-agent")
        && !ends_with(name, b"forwarded-for")
        && !ends_with(name, b"-ip")
}

/// Ignores case.
fn ends_with(name: &[u8], end: &[u8]) -> bool {
    name.len()
        .checked_sub(end.len())
        .is_some_and(|at| same(&name[at..], end))
}

fn is_identifying_word(word: &[u8]) -> bool {
    let words: &[&str] = match word.len() {
        2 => &["dn"],
        3 => &[
            "crt", "gid", "jwt", "key", "org", "pem", "sid", "ssl", "sso", "uid", "uri", "url",
        ],
        4 => &[
            "auth", "cert", "host", "path", "plan", "role", "team", "tier", "user",
        ],
        5 => &[
            "actor", "admin", "email", "group", "https", "login", "orgid", "owner", "proto",
            "realm", "roles", "scope", "token",
        ],
        6 => &[
            "apikey", "claims", "client", "cookie", "groups", "issuer", "member", "method",
            "origin", "prefix", "scheme", "scopes", "script", "secret", "tenant", "userid",
        ],
        7 => &[
            "account", "company", "country", "profile", "project", "rewrite", "session", "subject",
        ],
        8 => &[
            "clientdn", "clientid", "consumer", "customer", "identity", "memberid", "override",
            "password", "protocol", "tenantid", "username", "userrole",
        ],
        9 => &[
            "accountid",
            "anonymous",
            "authtoken",
            "forwarded",
            "ipcountry",
            "principal",
            "requested",
            "sessionid",
            "signature",
        ],
        10 => &["clientcert", "credential", "customerid", "permission"],
        11 => &["accesstoken", "certificate", "credentials", "permissions"],
        12 => &["organization"],
        13 => &["authenticated", "authorization"],
        14 => &["destinationurl"],
        _ => &[],
    };
    words.iter().any(|known| same(known.as_bytes(), word))
}

#[cfg(test)]
mod tests {
    use super::identifies_client;

    #[test]
    fn headers_that_tell_who_asks_or_where() {
        for name in [
            "Accept",
            "Authorization",
            "Cookie",
            "Forwarded",
            "Front-End-Https",
            "Host",
            "Origin",
            "Remote-User",
            "X-Api-Key",
            "X-Auth-Token",
            "X-Client-Cert",
            "X-ClientCert",
            "X-SSL-Client-S-DN",
            "X-Uid",
            "X-Consumer-ID",
            "X-Forwarded-Host",
            "X-Forwarded-Port",
            "X-Forwarded-Server",
            "X-HTTP-DestinationURL",
            "X-HTTP-Method-Override",
            "X-Requested-With",
            "X-Rewrite-URL",
            "X-Scope-OrgID",
            "x_original_url",
        ] {
            assert!(identifies_client(name.as_bytes()), "{name}");
        }
    }

    /// Each of these differs between clients or requests: nothing would ever be given twice.
    #[test]
    fn headers_of_ordinary_traffic_do_not_count() {
        for name in [
            "Accept-Encoding",
            "Accept-Language",
            "baggage",
            "Cache-Control",
            "CF-Connecting-IP",
            "CF-Ray",
            "If-None-Match",
            "Kong-Request-ID",
            "Range",
            "Referer",
            "sentry-trace",
            "traceparent",
            "User-Agent",
            "Via",
            "X-Amzn-Trace-Id",
            "X-Appengine-User-IP",
            "X-B3-TraceId",
            "X-Correlation-ID",
            "X-Forwarded-For",
            "X-Original-Forwarded-For",
            "X-Real-IP",
            "X-Request-ID",
        ] {
            assert!(!identifies_client(name.as_bytes()), "{name}");
        }
    }
}
