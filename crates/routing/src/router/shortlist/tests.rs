use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use troop_http::Headers;
use troop_model::route_regex::RouteRegex;

use super::*;
use crate::router::tests::route;
use crate::router::{RouterBuilder, RouterFlavor};

#[rustfmt::skip]
const PARTS: [&str; 19] = [
    "/a", "/b", "/ab", "/é", r"/\w+", "/[^/]+", "/a?", "(/a|/b)", "(/b)?", "(/ab)", "(?i)/A",
    "(?i:/B)", "(/|$)", "$", "|/b", r"/a\b", "/.", "(?x) / a", "(?i)/k",
];
const SEGMENTS: [&str; 8] = ["/\u{212A}", "/a", "/b", "/ab", "/A", "/B", "/é", "/"];
const TENANTS: [&str; 4] = ["one", "two", "TWO", "three"];

fn joined(random: &mut StdRng, parts: &[&str]) -> String {
    let count = random.random_range(1..4);
    (0..count).map(|_| *parts.choose(random).unwrap()).collect()
}

fn query<'a>(path: &'a str, headers: &'a Headers) -> RouterInput<'a> {
    RouterInput {
        method: "GET",
        path,
        query: None,
        headers,
        scheme: "http",
        sni: None,
        tls: false,
        source: ([127, 0, 0, 1], 1).into(),
        destination: ([127, 0, 0, 1].into(), 80),
    }
}

fn fields(flavor: RouterFlavor, priority: usize, pattern: &str, tenant: &str) -> Value {
    match flavor {
        RouterFlavor::Expressions => json!({"priority": priority, "expression": format!(
            r##"http.path ~ r#"^(?:{pattern})"# && any(http.headers.x_tenant) == "{tenant}""##
        )}),
        _ => json!({"regex_priority": priority, "paths": [format!("~(?:){pattern}")],
            "headers": {"x-tenant": [tenant]}}),
    }
}

#[test]
fn the_route_is_the_one_that_trying_each_would_find() {
    for seed in 0..12 {
        let mut random = StdRng::seed_from_u64(seed);
        let flavor = [RouterFlavor::default(), RouterFlavor::Expressions][seed as usize % 2];
        let (mut builder, mut routes) = (RouterBuilder::new(flavor), Vec::new());
        for at in 0..30 {
            let (pattern, tenant) = (joined(&mut random, &PARTS), TENANTS[at % TENANTS.len()]);
            builder.set(at, Some(&route("r", fields(flavor, at, &pattern, tenant))));
            routes.push((RouteRegex::of_path(&pattern).unwrap(), tenant));
        }

        let router = builder.router();
        for _ in 0..300 {
            let (path, mut headers) = (joined(&mut random, &SEGMENTS), Headers::new());
            let sent = [(); 2].map(|()| *TENANTS.choose(&mut random).unwrap());
            sent.iter().for_each(|it| headers.append("X-Tenant", *it));

            let expected = routes.iter().rposition(|(regex, tenant)| {
                let has_tenant = sent.iter().any(|sent| match flavor {
                    RouterFlavor::Expressions => sent == tenant,
                    _ => sent.eq_ignore_ascii_case(tenant),
                });
                has_tenant && regex.is_match(&path) == Some(true)
            });
            let found = router.find(&query(&path, &headers));
            let index = found.as_ref().map(|it| it.route_index);
            assert_eq!(index, expected, "seed {seed}: {path} {sent:?}");

            if let Some(found) = found {
                let whole = routes[found.route_index].0.captures(&path).unwrap().whole;
                assert_eq!(found.prefix, whole.map(|it| it.len()), "{path}");
            }
        }
    }
}

#[test]
fn a_router_that_was_changed_many_times_finds_the_same_routes_as_a_new_one() {
    for seed in 0..4 {
        let mut random = StdRng::seed_from_u64(seed);
        let flavor = [RouterFlavor::default(), RouterFlavor::Expressions][seed as usize % 2];
        let (mut builder, mut routes) = (RouterBuilder::new(flavor), vec![None; 80]);
        for step in 0..300 {
            // The list grows beyond the length that is always rebuilt, and shrinks again.
            let chance_to_exist = if step < 200 { 0.8 } else { 0.05 };
            for _ in 0..random.random_range(1..4) {
                let (at, tenant) = (random.random_range(0..80), random.random_range(0..12));
                let priority = random.random_range(0..5) * 80 + at;
                let fields = fields(flavor, priority, "/a", &format!("t{tenant}"));
                routes[at] = (random.random_bool(chance_to_exist))
                    .then(|| (route("r", fields), priority, tenant));
                builder.set(at, routes[at].as_ref().map(|(route, ..)| &**route));
            }

            let router = builder.router();
            for sent in 0..12 {
                let mut headers = Headers::new();
                headers.append("X-Tenant", format!("t{sent}"));
                let matching = routes.iter().enumerate().filter_map(|(at, route)| {
                    let (_, priority, tenant) = route.as_ref()?;
                    (*tenant == sent).then_some((priority, at))
                });
                let found = router.find(&query("/a", &headers));
                assert_eq!(
                    found.map(|found| found.route_index),
                    matching.max().map(|(_, at)| at),
                    "seed {seed}, step {step}"
                );
            }
        }
    }
}

#[test]
fn a_request_only_tries_the_routes_whose_rarest_feature_it_has() {
    let numbers = Vec::from_iter(0..1_000);
    let shortlist = Shortlist::of(&numbers, |number| match number {
        500 => Requirement::default(),
        ..500 => Requirement::texts(&RequestPart::Path, &["/orgs/", &format!("/res{number}/")]),
        ..800 => Requirement::texts(&RequestPart::header("x_tenant"), &[format!("t{number}")]),
        ..900 => Requirement::texts(&RequestPart::Host, &[format!(".h{number}.test")]),
        _ => Requirement::texts(&RequestPart::Query, &[format!("q {number}")]),
    });

    let mut headers = Headers::new();
    headers.append("X-Tenant", "T700");
    headers.append("X-Other", "t701");
    headers.append("Host", "www.H850.test:8000");
    let request = RouterInput {
        query: Some("a=1&b=q+950"),
        ..query("/orgs/a/res7/b/RES7/", &headers)
    };
    let found = shortlist.candidates(&request);
    assert_eq!(Vec::from_iter(found), [7, 500, 700, 850, 950]);
}
