use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, RsaEncoding, RsaKeyPair,
};
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use troop_http::Method;
use troop_model::Consumer;
use troop_plugin::testing::{TestConfig, exchange, hs256, message, plugin, run, values};

use super::*;

const BOB: &str = "c1f7cb2e-5d7c-4a43-8f2e-5a56b26d7b4b";

fn rows() -> TestConfig {
    TestConfig::default()
        .with::<Consumer>(json!({"id": BOB, "username": "bob"}))
        .with::<Consumer>(json!({"username": "nobody"}))
        .with::<JwtSecret>(json!({"consumer": {"id": BOB}, "key": "a", "secret": "s"}))
}

/// Who the client is, or the body of the answer and its challenge.
fn outcome(config: Value, rows: TestConfig, x: &mut Exchange) -> Result<String, (String, String)> {
    x.configuration = rows.configuration();
    run(plugin::<Jwt>(config).access(x)).map_err(|reply| {
        assert_eq!(reply.status, 401);
        (
            message(&reply).to_owned(),
            values(&reply.headers, "www-authenticate").concat(),
        )
    })?;
    Ok(values(&x.request.headers, "x-consumer-username").concat())
}

fn get(config: Value, target: &str, headers: &[(&str, &str)]) -> Result<String, (String, String)> {
    outcome(config, rows(), &mut exchange("GET", target, headers))
}

fn with_token(config: Value, token: &str) -> Result<String, (String, String)> {
    get(
        config,
        "/",
        &[("Authorization", &format!("Bearer {token}"))],
    )
}

fn token(claims: Value) -> String {
    hs256("s", &json!({"typ": "JWT", "alg": "HS256"}), &claims)
}

fn bob() -> Result<String, (String, String)> {
    Ok("bob".to_owned())
}

fn refused(text: &str) -> Result<String, (String, String)> {
    Err((
        json!({"message": text}).to_string(),
        "Bearer error=\"invalid_token\"".to_owned(),
    ))
}

fn now() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs()
}

#[test]
fn the_headers_with_tokens_can_be_chosen() {
    let config = json!({"header_names": ["X-Token"]});
    let bearer = format!("Bearer {}", token(json!({"iss": "a"})));
    let found = get(config.clone(), "/", &[("X-Token", &bearer)]);
    assert_eq!(found, bob());
    let missing = get(config, "/", &[("Authorization", &bearer)]);
    assert!(missing.is_err());
}

#[test]
fn a_forged_token_cannot_hide_among_cookies_that_are_not_text() {
    let bearer = format!("Bearer {}", token(json!({"iss": "a"})));
    for cookies in [&b"c=forged; x=\xff"[..], b"c=forged\xff", b"\xa0c=forged"] {
        let mut x = exchange("GET", "/", &[("Authorization", &bearer)]);
        x.request.headers.append("Cookie", cookies);
        let found = outcome(json!({"cookie_names": ["c"]}), rows(), &mut x);
        assert_eq!(found, refused("Multiple tokens provided"));
    }
}

#[test]
fn where_tokens_are_found() {
    let config = json!({"uri_param_names": ["jwt", "t"], "cookie_names": ["c1", "c2"]});
    let (good, bad) = (
        token(json!({"iss": "a"})),
        hs256("x", &json!({"alg": "HS256"}), &json!({"iss": "a"})),
    );
    let none = Err((
        json!({"message": "Unauthorized"}).to_string(),
        "Bearer".to_owned(),
    ));
    let bearer = format!("Bearer {good}");
    for (target, headers, expected) in [
        (format!("/?jwt={good}"), vec![], bob()),
        (format!("/?t={good}"), vec![], bob()),
        (
            "/".to_owned(),
            vec![("Cookie", format!("x=1; c2={good}"))],
            bob(),
        ),
        (
            "/".to_owned(),
            vec![("Authorization", format!("bearer  {good} "))],
            bob(),
        ),
        (
            format!("/?jwt={good}&jwt={good}"),
            vec![("Authorization", bearer.clone())],
            bob(),
        ),
        (
            format!("/?jwt={bad}"),
            vec![("Authorization", bearer.clone())],
            refused("Multiple tokens provided"),
        ),
        (
            "/".to_owned(),
            vec![("Authorization", format!("BEARER {good}"))],
            none.clone(),
        ),
        // places where only some services find a token
        (
            format!("/?jwt={good}"),
            vec![("Authorization", format!("BEARER {bad}"))],
            refused("Multiple tokens provided"),
        ),
        (
            format!("/?jwt={good}"),
            vec![("Authorization", bad.clone())],
            refused("Multiple tokens provided"),
        ),
        (
            format!("/?jwt={good}&JWT={bad}"),
            vec![],
            refused("Multiple tokens provided"),
        ),
        (
            format!("/?a=1;jwt={bad}"),
            vec![("Authorization", bearer.clone())],
            refused("Multiple tokens provided"),
        ),
        (
            "/".to_owned(),
            vec![("Cookie", format!("c1={good}; c1 ={bad}"))],
            refused("Multiple tokens provided"),
        ),
        (
            format!("/?jwt={good}"),
            vec![("Authorization", "Basic eDp5".to_owned())],
            bob(),
        ),
        (
            "/".to_owned(),
            vec![("Authorization", good.clone())],
            none.clone(),
        ),
        ("/?jwt=&t".to_owned(), vec![], none.clone()),
        (
            "/".to_owned(),
            vec![("Authorization", format!("{bearer}.x"))],
            refused("Bad token; invalid signature"),
        ),
        (
            "/".to_owned(),
            vec![("Authorization", "Bearer x.y.z".to_owned())],
            refused("Bad token; invalid JSON"),
        ),
    ] {
        let headers: Vec<_> = headers
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .collect();
        assert_eq!(
            get(config.clone(), &target, &headers),
            expected,
            "{target} {headers:?}"
        );
    }
}

#[test]
fn which_credential() {
    let header = json!({"alg": "HS256", "kid": "a"});
    let config = json!({"key_claim_name": "kid"});
    assert_eq!(
        with_token(config.clone(), &hs256("s", &header, &json!({}))),
        bob()
    );
    assert_eq!(
        with_token(config.clone(), &token(json!({"kid": "a"}))),
        bob()
    );
    assert_eq!(
        with_token(config.clone(), &hs256("s", &header, &json!({"kid": "b"}))),
        refused("No credentials found for given 'kid'")
    );
    assert_eq!(
        with_token(config.clone(), &token(json!({"iss": "a"}))),
        refused("No mandatory 'kid' in claims")
    );
    for odd in [json!(""), json!(5), json!(["a"]), Value::Null] {
        assert_eq!(
            with_token(config.clone(), &token(json!({"kid": odd}))),
            refused("Invalid 'kid' in claims")
        );
    }
    assert_eq!(
        with_token(
            json!({}),
            &hs256("x", &json!({"alg": "HS256"}), &json!({"iss": "a"}))
        ),
        refused("Invalid signature")
    );
    assert_eq!(
        with_token(
            json!({}),
            &hs256("s", &json!({"alg": "HS512"}), &json!({"iss": "a"}))
        ),
        refused("Invalid algorithm")
    );
}

fn invalid_claims(errors: Value) -> Result<String, (String, String)> {
    Err((
        errors.to_string(),
        "Bearer error=\"invalid_token\"".to_owned(),
    ))
}

#[test]
fn claims() {
    let number = "must be a number";
    let now = now();
    for (claims, expected) in [
        (json!({"exp": now + 60, "nbf": now - 60}), bob()),
        (json!({"exp": now as f64 + 60.5, "nbf": now - 60}), bob()),
        (
            json!({}),
            invalid_claims(json!({"exp": number, "nbf": number})),
        ),
        (
            json!({"exp": (now + 60).to_string(), "nbf": null}),
            invalid_claims(json!({"exp": number, "nbf": number})),
        ),
        (
            json!({"exp": now - 5, "nbf": now + 60}),
            invalid_claims(json!({"exp": "token expired", "nbf": "token not valid yet"})),
        ),
    ] {
        let mut claims = claims;
        claims["iss"] = "a".into();
        assert_eq!(
            with_token(
                json!({"claims_to_verify": ["exp", "nbf"]}),
                &token(claims.clone())
            ),
            expected,
            "{claims}"
        );
    }
    let maximum = json!({"maximum_expiration": 100, "claims_to_verify": ["exp"]});
    assert_eq!(
        with_token(
            maximum.clone(),
            &token(json!({"iss": "a", "exp": now + 60}))
        ),
        bob()
    );
    let exceeds = invalid_claims(json!({"exp": "exceeds maximum allowed expiration"}));
    assert_eq!(
        with_token(
            maximum.clone(),
            &token(json!({"iss": "a", "exp": now + 200}))
        ),
        exceeds
    );
    assert_eq!(
        with_token(
            json!({"maximum_expiration": 100}),
            &token(json!({"iss": "a"}))
        ),
        exceeds
    );
}

#[test]
fn the_times_of_a_token_count_unless_they_are_ignored() {
    let now = now();
    let expired = invalid_claims(json!({"exp": "token expired"}));
    let early = invalid_claims(json!({"nbf": "token not valid yet"}));
    let unreadable = invalid_claims(json!({"exp": "must be a number"}));

    for (mut claims, expected) in [
        (json!({}), bob()),
        (json!({"exp": null, "nbf": null}), bob()),
        (json!({"exp": now + 600, "nbf": now + 30}), bob()),
        (json!({"exp": (now + 600).to_string()}), bob()),
        (json!({"exp": now - 5}), expired.clone()),
        (json!({"exp": (now - 5).to_string()}), expired.clone()),
        (json!({"nbf": now + 86_400}), early),
        (json!({"exp": "NaN"}), unreadable.clone()),
        (json!({"exp": "2020-01-01"}), unreadable),
    ] {
        claims["iss"] = "a".into();
        let token = token(claims.clone());
        assert_eq!(with_token(json!({}), &token), expected, "{claims}");

        let ignoring = json!({"ignore_token_times": true});
        assert_eq!(with_token(ignoring, &token), bob(), "{claims}");
    }

    let required = json!({"ignore_token_times": true, "claims_to_verify": ["exp"]});
    let token = token(json!({"iss": "a", "exp": now - 5}));
    assert_eq!(with_token(required, &token), expired);
}

#[test]
fn secrets_in_base64() {
    let token = hs256("s\u{ff}", &json!({"alg": "HS256"}), &json!({"iss": "b"}));
    for (secret, expected) in [
        (BASE64_STANDARD.encode("s\u{ff}"), bob()),
        (BASE64_URL_SAFE_NO_PAD.encode("s\u{ff}"), bob()),
        ("!!!".to_owned(), refused("Invalid key/secret")),
    ] {
        let credential = json!({"consumer": {"id": BOB}, "key": "b", "secret": secret});
        let rows = rows().with::<JwtSecret>(credential);
        let mut x = exchange("GET", "/", &[("Authorization", &format!("Bearer {token}"))]);
        let outcome = outcome(json!({"secret_is_base64": true}), rows, &mut x);
        assert_eq!(outcome, expected, "{secret}");
    }
}

#[test]
fn realm_anonymous_preflight() {
    for (headers, expected) in [
        (&[][..], "Bearer realm=\"shop\""),
        (
            &[("authorization", "Bearer x")],
            "Bearer realm=\"shop\", error=\"invalid_token\"",
        ),
    ] {
        let (_, challenge) = get(json!({"realm": "shop"}), "/", headers).unwrap_err();
        assert_eq!(challenge, expected);
    }
    assert_eq!(
        with_token(json!({"anonymous": "nobody"}), "x.y.z"),
        Ok("nobody".to_owned())
    );
    let mut x = exchange("GET", "/", &[]);
    x.request.method = Method::Options;
    assert_eq!(
        outcome(json!({"run_on_preflight": false}), rows(), &mut x),
        Ok(String::new())
    );
    assert!(outcome(json!({}), rows(), &mut x).is_err());
}

/// Signs with a private key in PKCS #8.
fn sign(algorithm: &str, private: &[u8], text: &[u8]) -> Vec<u8> {
    match algorithm {
        "RS256" => sign_with_rsa(&signature::RSA_PKCS1_SHA256, private, text),
        "RS384" => sign_with_rsa(&signature::RSA_PKCS1_SHA384, private, text),
        "RS512" => sign_with_rsa(&signature::RSA_PKCS1_SHA512, private, text),
        "PS256" => sign_with_rsa(&signature::RSA_PSS_SHA256, private, text),
        "PS384" => sign_with_rsa(&signature::RSA_PSS_SHA384, private, text),
        "PS512" => sign_with_rsa(&signature::RSA_PSS_SHA512, private, text),
        "ES256" => sign_with_ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING, private, text),
        "ES384" => sign_with_ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING, private, text),
        "ES512" => sign_with_ecdsa(&signature::ECDSA_P521_SHA512_FIXED_SIGNING, private, text),
        _ => Ed25519KeyPair::from_pkcs8_maybe_unchecked(private)
            .unwrap()
            .sign(text)
            .as_ref()
            .to_vec(),
    }
}

fn sign_with_rsa(padding: &'static dyn RsaEncoding, private: &[u8], text: &[u8]) -> Vec<u8> {
    let pair = RsaKeyPair::from_pkcs8(private).unwrap();
    let mut signature = vec![0; pair.public_modulus_len()];
    pair.sign(padding, &SystemRandom::new(), text, &mut signature)
        .unwrap();
    signature
}

fn sign_with_ecdsa(
    algorithm: &'static EcdsaSigningAlgorithm,
    private: &[u8],
    text: &[u8],
) -> Vec<u8> {
    let pair = EcdsaKeyPair::from_pkcs8(algorithm, private).unwrap();
    let signature = pair.sign(&SystemRandom::new(), text).unwrap();
    signature.as_ref().to_vec()
}

#[test]
fn public_keys() {
    let rsa = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
    for algorithm in [
        "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA",
    ] {
        let made = match algorithm {
            "ES256" => Some(&rcgen::PKCS_ECDSA_P256_SHA256),
            "ES384" => Some(&rcgen::PKCS_ECDSA_P384_SHA384),
            "ES512" => Some(&rcgen::PKCS_ECDSA_P521_SHA512),
            "EdDSA" => Some(&rcgen::PKCS_ED25519),
            _ => None,
        }
        .map(|kind| rcgen::KeyPair::generate_for(kind).unwrap());
        let pair = made.as_ref().unwrap_or(&rsa);
        let credential = json!({"consumer": {"id": BOB}, "key": "k", "algorithm": algorithm,
            "rsa_public_key": pair.public_key_pem()});
        let plugin = plugin::<Jwt>(json!({}));
        let world = rows().with::<JwtSecret>(credential).configuration();
        let signed = format!(
            "{}.{}",
            BASE64_URL_SAFE_NO_PAD.encode(json!({"alg": algorithm}).to_string()),
            BASE64_URL_SAFE_NO_PAD.encode(r#"{"iss":"k"}"#)
        );
        let good = sign(algorithm, pair.serialized_der(), signed.as_bytes());
        let mut bad = good.clone();
        bad[10] ^= 1;
        let invalid = Err(json!({"message": "Invalid signature"}).to_string());
        for (signature, expected) in [
            (&good[..], Ok(())),
            // with the key that was kept
            (&good, Ok(())),
            (&bad, invalid.clone()),
            (&bad[..10], invalid.clone()),
            (b"", invalid),
        ] {
            let token = format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature));
            let mut x = exchange("GET", "/", &[("Authorization", &format!("Bearer {token}"))]);
            x.configuration = Arc::clone(&world);
            let outcome = run(plugin.access(&mut x)).map_err(|reply| message(&reply).to_owned());
            assert_eq!(outcome, expected, "{algorithm}");
        }
    }
}

#[test]
fn keys_that_do_not_fit_the_algorithm() {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
    for key in [Some(pair.public_key_pem()), Some("nope".to_owned()), None] {
        let rows = rows().with::<JwtSecret>(json!({"consumer": {"id": BOB}, "key": "k",
            "algorithm": "ES256", "rsa_public_key": key}));
        let token = hs256("s", &json!({"alg": "ES256"}), &json!({"iss": "k"}));
        let mut x = exchange("GET", "/", &[("Authorization", &format!("Bearer {token}"))]);
        assert_eq!(
            outcome(json!({}), rows, &mut x),
            refused("Invalid key/secret")
        );
    }
}
