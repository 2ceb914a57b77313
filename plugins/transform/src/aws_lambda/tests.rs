//! Tests of events, calls and responses.

use std::time::{Duration, UNIX_EPOCH};

use troop_plugin::testing::{
    env, exchange, exchange_with_body, message, plugin, rejected_config, row, run, values, via,
};

use super::*;

/// The plugin for a function, with these options.
fn lambda(mut config: Value) -> AwsLambda {
    config["aws_region"] = "r".into();
    config["function_name"] = "f".into();
    plugin(config)
}

fn event(config: Value, x: &Exchange, body: &str) -> Value {
    let lambda = lambda(config);
    let body = Bytes::copy_from_slice(body.as_bytes());
    event::build(x, &body, &lambda.config).unwrap_or_else(|_| panic!("no event"))
}

#[test]
fn events_contain_the_parameters_by_default() {
    let form = [("Content-Type", "application/x-www-form-urlencoded")];
    let x = exchange("POST", "/?a=1&b=2", &form);
    let expected = json!({"a": "1", "b": "3", "c": true});
    assert_eq!(event(json!({}), &x, "b=3&c"), expected);
    let x = exchange("POST", "/?a=1", &[("Content-Type", "application/json")]);
    assert_eq!(
        event(json!({}), &x, r#"{"d":[1]}"#),
        json!({"a": "1", "d": [1]})
    );
    assert_eq!(event(json!({}), &x, "["), json!({"a": "1"}));
}

#[test]
fn events_do_not_contain_parameters_that_other_plugins_have_removed() {
    let mut x = exchange("GET", "/?apikey=secret&a=1", &[]);
    x.set_query("a=1");
    for config in [
        json!({}),
        json!({"forward_request_uri": true}),
        json!({"awsgateway_compatible": true}),
        json!({"awsgateway_compatible": true, "awsgateway_compatible_payload_version": "2.0"}),
    ] {
        let event = event(config, &x, "").to_string();
        assert!(event.contains(r#""a":"1""#), "{event}");
        assert!(!event.contains("secret"), "{event}");
    }
}

#[test]
fn events_contain_the_configured_parts() {
    let all = json!({
        "forward_request_method": true, "forward_request_headers": true,
        "forward_request_uri": true, "forward_request_body": true,
    });
    let x = exchange("PUT", "/a?b=c", &[("Content-Type", "application/json")]);
    let expected = json!({
        "request_method": "PUT", "request_uri": "/a?b=c", "request_uri_args": {"b": "c"},
        "request_headers": {
            "content-type": "application/json", "x-real-ip": "127.0.0.1",
            "x-forwarded-for": "127.0.0.1", "x-forwarded-proto": "http", "x-forwarded-host": "",
            "x-forwarded-port": "8000", "x-forwarded-path": "/a",
        },
        "request_body": "{\"d\":1}", "request_body_args": {"d": 1},
    });
    assert_eq!(event(all, &x, r#"{"d":1}"#), expected);

    let body = json!({"forward_request_body": true});
    for (content_type, expected) in [
        (
            "text/plain",
            json!({"request_body": "x", "request_body_args": {}}),
        ),
        (
            "image/png",
            json!({"request_body": "eA==", "request_body_args": {}, "request_body_base64": true}),
        ),
    ] {
        let x = exchange("PUT", "/", &[("Content-Type", content_type)]);
        assert_eq!(event(body.clone(), &x, "x"), expected, "{content_type}");
    }
}

fn gateway_request() -> Exchange {
    let headers = [
        ("Host", "api.a.test"),
        ("X-A", "1"),
        ("X-A", "2"),
        ("Cookie", "c=1; d=2"),
        ("X-Forwarded-For", "10.0.0.1"),
    ];
    let mut x = exchange("GET", "/f/x?a=1&a=2", &headers);
    x.route = Some(via(row(json!({"paths": ["/", "/f"]}))));
    x.timing.started_at = UNIX_EPOCH + Duration::from_secs(1_583_348_638);
    x
}

#[test]
fn events_can_be_those_of_an_api_gateway() {
    let event = event(
        json!({"awsgateway_compatible": true}),
        &gateway_request(),
        "x",
    );
    for (pointer, expected) in [
        ("/version", json!("1.0")),
        ("/resource", json!("/f")),
        ("/path", json!("/f/x")),
        ("/httpMethod", json!("GET")),
        ("/headers/x-a", json!("1")),
        ("/headers/x-forwarded-for", json!("10.0.0.1, 127.0.0.1")),
        ("/multiValueHeaders/x-a", json!(["1", "2"])),
        ("/multiValueHeaders/host", json!(["api.a.test"])),
        ("/queryStringParameters", json!({"a": "1"})),
        ("/multiValueQueryStringParameters", json!({"a": ["1", "2"]})),
        ("/body", json!("eA==")),
        ("/isBase64Encoded", json!(true)),
        ("/requestContext/domainPrefix", json!("api")),
        ("/requestContext/identity/sourceIp", json!("127.0.0.1")),
        (
            "/requestContext/requestTime",
            json!("04/Mar/2020:19:03:58 +0000"),
        ),
        (
            "/requestContext/requestTimeEpoch",
            json!(1_583_348_638_000_u64),
        ),
    ] {
        assert_eq!(event.pointer(pointer), Some(&expected), "{pointer}");
    }
}

#[test]
fn events_can_have_the_second_format_of_an_api_gateway() {
    let config = json!({
        "awsgateway_compatible": true, "awsgateway_compatible_payload_version": "2.0",
        "base64_encode_body": false,
    });
    let event = event(config, &gateway_request(), "x");
    for (pointer, expected) in [
        ("/version", json!("2.0")),
        ("/rawPath", json!("/f/x")),
        ("/rawQueryString", json!("a=1&a=2")),
        ("/cookies", json!(["c=1", "d=2"])),
        ("/headers/host", json!("api.a.test")),
        ("/headers/x-a", json!("1,2")),
        ("/headers/x-forwarded-for", json!("10.0.0.1, 127.0.0.1")),
        ("/queryStringParameters", json!({"a": "1,2"})),
        ("/body", json!("x")),
        ("/isBase64Encoded", json!(false)),
        ("/requestContext/http/method", json!("GET")),
    ] {
        assert_eq!(event.pointer(pointer), Some(&expected), "{pointer}");
    }
}

/// The call of a function, with credentials in the configuration.
fn request(mut config: Value) -> Result<HttpRequest, String> {
    config["aws_key"] = "key".into();
    config["aws_secret"] = "secret".into();
    config["function_name"] = "arn:aws:f".into();
    let config = troop_plugin::testing::validated::<AwsLambda>(config).expect("valid");
    let config = serde_json::from_value(config).expect("valid");
    let lambda = AwsLambda::with_variables(config, &env(), AwsVariables::new());
    run(lambda.request(Bytes::from_static(b"{}")))
}

#[test]
fn calls_are_signed() {
    let config = json!({
        "aws_region": "cn-north-1", "qualifier": "v 1", "invocation_type": "Event",
        "log_type": "None",
    });
    let request = request(config).expect("a request");
    assert_eq!(
        request.url,
        "https://lambda.cn-north-1.amazonaws.com.cn/2015-03-31/functions/arn%3Aaws%3Af/\
         invocations?Qualifier=v%201"
    );
    let sent = request.headers[2..4].iter().map(|(_, value)| value);
    assert!(sent.eq(["Event", "None"]), "{:?}", request.headers);
    let (name, value) = request.headers.last().expect("headers");
    assert_eq!(name, "Authorization");
    let names = "SignedHeaders=content-type;host;x-amz-date;x-amz-invocation-type;x-amz-log-type,";
    assert!(
        value.contains(names) && value.contains("/cn-north-1/lambda/aws4_request"),
        "{value}"
    );
    assert!(!format!("{:?}", request.headers).contains("\"secret\""));

    let local = json!({"aws_region": "r", "host": "h.test", "port": 80, "disable_https": true});
    let request = self::request(local).expect("a request");
    assert!(
        request.url.starts_with("http://h.test/2015-03-31/"),
        "{}",
        request.url
    );
}

#[test]
fn credentials_come_from_the_configured_places() {
    let config = json!({
        "aws_region": "r", "aws_assume_role_arn": "arn", "aws_role_session_name": "s",
        "aws_sts_endpoint_url": "https://sts.test/", "aws_imds_protocol_version": "v2",
    });
    let source = lambda(config).credentials;
    let role = source.role.expect("a role");
    assert_eq!(
        (role.arn.as_str(), role.session_name.as_str()),
        ("arn", "s")
    );
    assert!(source.uses_metadata_tokens && source.sts == "https://sts.test/");
    let source = lambda(json!({})).credentials;
    assert!(!source.uses_metadata_tokens && source.role.is_none());
    assert_eq!(source.sts, "https://sts.r.amazonaws.com");
}

/// Status, body and headers of the response for a function's result.
fn response(config: Value, headers: &[(&str, &str)], result: &str) -> (u16, String, Headers) {
    let lambda = lambda(config);
    let mut x = exchange("GET", "/", &[]);
    let mut all = Headers::new();
    headers
        .iter()
        .for_each(|(name, value)| all.append(name, value));
    let reply = lambda.respond(&mut x, 200, all, Bytes::copy_from_slice(result.as_bytes()));
    match message(&reply) {
        "" => {
            let body = run(x.response.body.collect(1000)).expect("a body");
            let body = String::from_utf8_lossy(&body).into_owned();
            (reply.status, body, x.response.headers)
        }
        text => (reply.status, text.to_owned(), reply.headers),
    }
}

#[test]
fn responses_to_head_have_the_length_of_the_body() {
    let own = r#"{"statusCode":200,"headers":{"content-length":7}}"#;
    for (is_proxy, result, expected) in [
        (true, r#"{"statusCode":200,"body":"abc"}"#, "3"),
        (true, own, "7"),
        (false, "[ ]", "2"),
    ] {
        let lambda =
            lambda(json!({"is_proxy_integration": is_proxy, "empty_arrays_mode": "legacy"}));
        let (mut x, mut headers) = (exchange("HEAD", "/", &[]), Headers::new());
        headers.append("Content-Length", result.len().to_string());
        let reply = lambda.respond(&mut x, 200, headers, Bytes::from(result));
        assert_eq!(reply.status, 200);
        assert_eq!(values(&x.response.headers, "content-length"), [expected]);
    }
}

#[test]
fn clients_get_the_result() {
    let log = [
        ("X-Amz-Log-Result", "bG9n"),
        ("Content-Type", "application/json"),
    ];
    let (status, body, headers) = response(json!({}), &log, r#"{"a":[]}"#);
    assert_eq!((status, body.as_str()), (200, r#"{"a":[]}"#));
    assert!(!headers.contains("x-amz-log-result"));
    let legacy = json!({"empty_arrays_mode": "legacy"});
    assert_eq!(response(legacy, &[], r#"{"a":[]}"#).1, r#"{"a":{}}"#);
    let unhandled = [("X-Amz-Function-Error", "Unhandled")];
    assert_eq!(response(json!({}), &unhandled, "{}").0, 502);
    assert_eq!(
        response(json!({"unhandled_status": 412}), &unhandled, "{}").0,
        412
    );
}

#[test]
fn functions_can_choose_the_response() {
    let config = json!({"is_proxy_integration": true});
    let result = r#"{"statusCode":201,"headers":{"Content-Type":"text/plain"},"body":"x"}"#;
    let own = [("Content-Type", "application/json")];
    let (status, body, headers) = response(config.clone(), &own, result);
    assert_eq!((status, body.as_str()), (201, "x"));
    assert_eq!(values(&headers, "content-type"), ["text/plain"]);
    let failed = [("X-Amz-Function-Error", "Unhandled")];
    assert_eq!(response(config.clone(), &failed, result).0, 502);
    let (status, body, _) = response(config, &[], "{}");
    let body: Value = serde_json::from_str(&body).expect("JSON");
    let error = "could not JSON decode Lambda function response: statusCode validation failed";
    assert_eq!(
        (status, body),
        (502, json!({"error": error, "message": "Bad Gateway"}))
    );
}

#[test]
fn rejected_calls_reveal_nothing() {
    let x = exchange("GET", "/", &[]);
    let reason = br#"{"Message":"arn:aws:secret"}"#;
    assert_eq!(lambda(json!({})).reject(&x, 403, reason).status, 500);
    let config = json!({"preserve_lambda_api_error_code": true});
    let reply = lambda(config).reject(&x, 403, reason);
    let expected = r#"{"message":"Upstream Lambda invocation failed"}"#;
    assert_eq!((reply.status, message(&reply)), (403, expected));
}

#[test]
fn requests_without_credentials_are_only_forwarded_with_their_method() {
    let preflight = [
        ("Origin", "https://a.test"),
        ("Access-Control-Request-Method", "POST"),
    ];
    for (config, headers, status) in [
        (json!({}), &preflight[..], 401),
        (json!({"forward_request_body": true}), &preflight, 401),
        (
            json!({"forward_request_method": true}),
            &preflight[1..],
            401,
        ),
        // there is no network
        (json!({"forward_request_method": true}), &preflight, 500),
        (json!({"awsgateway_compatible": true}), &preflight, 500),
    ] {
        let mut x = exchange("OPTIONS", "/", headers);
        x.authenticated.exempt = true;
        let lambda = lambda(config);
        assert_eq!(run(lambda.access(&mut x)).unwrap_err().status, status);
    }
}

#[test]
fn large_bodies_are_rejected() {
    let large = "x".repeat(form::MAX_BODY + 1);
    for (skips, status) in [(true, 413), (false, 500)] {
        // there is no network
        let lambda = lambda(json!({ "skip_large_bodies": skips }));
        let mut x = exchange_with_body("POST", "/", &[], &large);
        assert_eq!(run(lambda.access(&mut x)).unwrap_err().status, status);
    }
}

#[test]
fn the_region_can_be_in_the_environment() {
    let plugin = json!({"config": {"function_name": "f"}});
    let plugin = plugin.as_object().expect("an object");
    let missing = check_target(plugin, &AwsVariables::new()).expect_err("no region");
    assert!(missing.get("config.aws_region").is_some());
    let variables = AwsVariables::from([("AWS_REGION".to_owned(), "r".to_owned())]);
    assert!(check_target(plugin, &variables).is_ok());
    let found = rejected_config::<AwsLambda>(json!({"aws_region": "r"}));
    assert_eq!(found["config"]["function_name"], "required field missing");
}

#[test]
fn proxies_are_http_servers() {
    let found = rejected_config::<AwsLambda>(json!({"proxy_url": "https://a.test"}));
    assert_eq!(found["@entity"][0], "proxy_url scheme must be http");
    let found = rejected_config::<AwsLambda>(json!({"proxy_url": "http://a.test:99999"}));
    assert!(found.to_string().contains("invalid port in url"), "{found}");
    rejected_config::<AwsLambda>(json!({"aws_key": "a"}));
    let proxy = HttpProxy::at("http://ann:p%20w@p.test:3128");
    assert_eq!((proxy.host.as_str(), proxy.port), ("p.test", 3128));
    assert_eq!(proxy.authorization.as_deref(), Some("Basic YW5uOnAgdw=="));
}
