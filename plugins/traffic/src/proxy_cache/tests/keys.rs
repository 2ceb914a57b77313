//! Which requests share a cached response.

use super::*;

#[test]
fn users_that_differ_in_authorization_have_responses_of_their_own() {
    let plugin = cache(json!({}));
    for user in [
        &[("Authorization", "Bearer alice")][..],
        &[("Authorization", "Bearer bob")],
        &[],
    ] {
        assert_eq!(
            twice(&plugin, || get("/", user), 200, PLAIN),
            ["Miss", "Hit"],
            "{user:?}"
        );
    }
    for config in [
        json!({"ignore_headers": ["Authorization"]}),
        json!({"ignore_headers": ["Authorization"], "cache_control": true}),
    ] {
        let plugin = cache(config);
        let response = [
            ("Content-Type", "text/plain"),
            ("Cache-Control", "max-age=9"),
        ];
        assert_eq!(
            twice(
                &plugin,
                || get("/", &[("Authorization", "Bearer alice")]),
                200,
                &response
            ),
            ["Miss", "Hit"]
        );
        assert_eq!(
            pass(&plugin, &mut get("/", &[]), 200, &response, &["x"]).fared,
            "Hit"
        );
    }
}

/// Sends a request to an upstream whose response has this Vary header and body. Returns the cache
/// status, the body, and the cache key.
fn get_varying(
    plugin: &ProxyCache,
    headers: &[(&str, &str)],
    vary: &str,
    body: &'static str,
) -> (String, String, Option<String>) {
    let response = [
        ("Content-Type", "text/plain"),
        ("Cache-Control", "max-age=9"),
        ("Vary", vary),
    ];
    let got = pass(plugin, &mut get("/", headers), 200, &response, &[body]);
    let key = got.header("x-cache-key").map(str::to_owned);
    (got.fared, got.body, key)
}

#[test]
fn a_response_is_given_to_requests_with_the_same_values_in_the_headers_of_vary() {
    for config in [json!({}), json!({"cache_control": true})] {
        let plugin = cache(config);
        let (english, german) = ([("Accept-Language", "en")], [("Accept-Language", "de")]);
        let mut keys = Vec::new();
        for (headers, body) in [(&english[..], "hello"), (&german, "hallo"), (&[], "?")] {
            let (fared, sent, key) = get_varying(&plugin, headers, "accept-language", body);
            assert_eq!((fared.as_str(), sent.as_str()), ("Miss", body));
            assert_eq!(
                get_varying(&plugin, headers, "", "new"),
                ("Hit".to_owned(), body.to_owned(), key.clone())
            );
            keys.push(key);
        }
        keys.sort_unstable();
        keys.dedup();
        assert_eq!(keys.len(), 3, "each can be purged by its key");
        // the first response is gone, and those that come now depend on something else
        let first = troop_cache::CacheKey::parse(
            get_varying(&plugin, &english, "", "")
                .2
                .as_deref()
                .expect("a key"),
        )
        .expect("a key");
        assert!(plugin_cache(&plugin).memory.purge(&first));
        assert_eq!(get_varying(&plugin, &german, "Cookie", "new").0, "Miss");
        assert_eq!(get_varying(&plugin, &english, "Cookie", "newer").1, "new");
        assert_eq!(
            get_varying(&plugin, &[("Cookie", "a")], "Cookie", "mine").0,
            "Miss"
        );
        assert_eq!(
            get_varying(&plugin, &[("Cookie", "a")], "Cookie", "").1,
            "mine"
        );
    }
}

#[test]
fn heads_have_entries_of_their_own() {
    let plugin = cache(json!({}));
    let length = [("Content-Type", "text/plain"), ("Content-Length", "7")];
    assert_eq!(
        pass(&plugin, &mut get("/", &[]), 200, PLAIN, &["body"]).fared,
        "Miss"
    );
    assert_eq!(
        pass(&plugin, &mut exchange("HEAD", "/", &[]), 200, &length, &[]).fared,
        "Miss"
    );
    let hit = pass(&plugin, &mut exchange("HEAD", "/", &[]), 500, PLAIN, &[]);
    assert_eq!(
        (
            hit.fared.as_str(),
            hit.header("content-length"),
            hit.body.as_str()
        ),
        ("Hit", Some("7"), "")
    );
}

#[test]
fn consumers_have_entries_of_their_own() {
    let plugin = cache(json!({}));
    let route = via(route("r"));
    for username in ["bob", "alice"] {
        let consumer = Arc::new(consumer(username));
        let fared = twice(
            &plugin,
            || {
                let mut x = get("/", &[]);
                x.route = Some(route.clone());
                x.authenticated.consumer = Some(Arc::clone(&consumer));
                x
            },
            200,
            PLAIN,
        );
        assert_eq!(fared, ["Miss", "Hit"], "{username}");
    }
    let mut x = get("/", &[]);
    x.authenticated.consumer = Some(Arc::new(consumer("nobody")));
    assert_eq!(pass(&plugin, &mut x, 200, PLAIN, &["x"]).fared, "Miss");
}
