//! `aws-lambda` and `azure-functions` with servers that behave like those of AWS and Azure.

use std::io::{ErrorKind, Write};

use serde_json::json;
use support::{Node, Request, Response, Upstream};

/// Lambda, the Security Token Service and the metadata of instances and containers.
fn aws(request: &Request) -> Response {
    let expires = "2100-01-01T00:00:00Z";
    let credentials = json!({
        "AccessKeyId": "temporary", "SecretAccessKey": "s", "Token": "t", "Expiration": expires,
    });
    let path = request.path.as_str();
    let is_known = match path {
        "/latest/api/token" => return Response::ok("metadata-token"),
        "/latest/meta-data/iam/security-credentials/role"
        | "/latest/meta-data/iam/security-credentials/" => {
            request.header("X-aws-ec2-metadata-token") == Some("metadata-token")
        }
        "/container" => request.header("Authorization") == Some("container-token"),
        "/sts" => request.text().starts_with("Action=AssumeRole"),
        _ => request
            .header("Authorization")
            .is_some_and(|value| value.contains("SignedHeaders=")),
    };
    if !is_known {
        return Response {
            status: 403,
            ..Response::ok(r#"{"Message":"unknown caller"}"#)
        };
    }
    match path {
        "/latest/meta-data/iam/security-credentials/" => Response::ok("role"),
        "/latest/meta-data/iam/security-credentials/role" | "/container" => {
            Response::ok(credentials.to_string())
        }
        "/sts" => Response::ok(format!(
            "<R><Credentials><AccessKeyId>assumed</AccessKeyId><SecretAccessKey>s\
             </SecretAccessKey><SessionToken>t</SessionToken><Expiration>{expires}</Expiration>\
             </Credentials></R>"
        )),
        _ => {
            let result = json!({"statusCode": 201, "body": request.text()});
            Response::ok(result.to_string()).with("X-Amzn-RequestId", "1")
        }
    }
}

/// A gateway in which a function responds to all requests.
fn node(aws: &Upstream, environment: &[(&str, &str)], more: serde_json::Value) -> Node {
    let folder = tempfile::tempdir().expect("a directory").keep();
    let node = Node::start_in(folder.join("prefix"), &[], environment);
    node.admin
        .add("/routes", json!({"name": "r", "paths": ["/"]}));
    let mut config = json!({
        "function_name": "hello", "aws_region": "eu-central-1", "host": "127.0.0.1",
        "port": aws.address.port(), "disable_https": true, "is_proxy_integration": true,
        "timeout": 10_000, "keepalive": 1000, "ssl_verify": true,
    });
    for (name, value) in more.as_object().into_iter().flatten() {
        config[name] = value.clone();
    }
    node.add_plugin("aws-lambda", config);
    node
}

/// The access key that signed the last request.
fn access_key(aws: &Upstream) -> String {
    let last = aws.requests().pop().expect("a request");
    let header = last.header("Authorization").unwrap_or_default().to_owned();
    let (_, after) = header.split_once("Credential=").expect("a signature");
    after.split('/').next().unwrap_or_default().to_owned()
}

#[test]
fn functions_respond_to_requests() {
    let aws = Upstream::respond(aws);
    let keys = json!({
        "aws_key": "own", "aws_secret": "secret", "qualifier": "live",
        "invocation_type": "RequestResponse", "log_type": "None", "forward_request_uri": true,
    });
    let node = node(&aws, &[], keys);
    let response = node.proxy.get("/a?b=c");
    assert_eq!(response.status, 201);
    let event = json!({"request_uri": "/a?b=c", "request_uri_args": {"b": "c"}});
    assert_eq!(response.json(), event);
    assert_eq!(response.header("X-Amzn-RequestId"), Some("1"));
    assert!(
        response
            .header("Via")
            .is_some_and(|via| via.contains("kong"))
    );
    let request = &aws.requests()[0];
    let path = "/2015-03-31/functions/hello/invocations?Qualifier=live";
    assert_eq!(
        (request.method.as_str(), request.path.as_str()),
        ("POST", path)
    );
    assert_eq!(access_key(&aws), "own");
}

/// Calls a function that returns this response, without proxy integration.
fn call_plain_function(result: fn() -> Response, mut config: serde_json::Value) -> Response {
    config["aws_key"] = "own".into();
    config["aws_secret"] = "secret".into();
    config["is_proxy_integration"] = false.into();
    let aws = Upstream::respond(move |_| result());
    node(&aws, &[], config).proxy.get("/")
}

#[test]
fn the_error_of_a_function_only_reaches_clients_with_a_configured_status() {
    const ERROR: &str = r#"{"errorType":"KeyError","stackTrace":["app.py"]}"#;
    let failures: [fn() -> Response; 2] = [
        || Response::ok(ERROR).with("X-Amz-Function-Error", "Unhandled"),
        || Response::ok(ERROR).with("X-Amz-Function-Error", "Handled"),
    ];
    for failure in failures {
        let hidden = call_plain_function(failure, json!({}));
        assert_eq!(hidden.expect(502)["message"], "Bad Gateway");

        let shown = call_plain_function(failure, json!({"unhandled_status": 200}));
        assert_eq!(shown.expect(200)["stackTrace"], json!(["app.py"]));
    }
}

#[test]
fn an_empty_array_in_a_result_stays_one() {
    let result = || Response::ok(r#"{"items":[]}"#);
    let items = |config| call_plain_function(result, config).expect(200)["items"].clone();
    assert_eq!(items(json!({})), json!([]));
    assert_eq!(items(json!({"empty_arrays_mode": "legacy"})), json!({}));
}

#[test]
fn credentials_of_an_instance_are_remembered() {
    let aws = Upstream::respond(aws);
    let environment = [("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*aws.url())];
    let node = node(
        &aws,
        &environment,
        json!({"aws_imds_protocol_version": "v2"}),
    );
    for _ in 0..5 {
        assert_eq!(node.proxy.get("/").status, 201);
    }
    assert_eq!(access_key(&aws), "temporary");
    let asked = aws
        .requests()
        .into_iter()
        .filter(|request| request.path.starts_with("/latest"));
    assert_eq!(asked.count(), 3);
}

#[test]
fn credentials_of_containers_and_service_accounts() {
    let aws = Upstream::respond(aws);
    let container = format!("{}/container", aws.url());
    let sts = format!("{}/sts", aws.url());
    let token = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(token.path(), "identity").expect("written");
    let token = token.path().to_str().expect("a readable path");
    for (environment, config, expected) in [
        (
            &[
                ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*container),
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "container-token"),
            ][..],
            json!({}),
            "temporary",
        ),
        (
            &[
                ("AWS_ROLE_ARN", "arn:aws:role"),
                ("AWS_WEB_IDENTITY_TOKEN_FILE", token),
            ],
            json!({ "aws_sts_endpoint_url": sts }),
            "assumed",
        ),
        (
            &[
                ("AWS_ACCESS_KEY_ID", "own"),
                ("AWS_SECRET_ACCESS_KEY", "secret"),
            ],
            json!({
                "aws_sts_endpoint_url": sts, "aws_assume_role_arn": "arn:aws:role",
                "aws_role_session_name": "troop", "proxy_url": null,
            }),
            "assumed",
        ),
    ] {
        let node = node(&aws, environment, config);
        assert_eq!(node.proxy.get("/").status, 201, "{environment:?}");
        assert_eq!(access_key(&aws), expected, "{environment:?}");
    }
    let form = "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn=arn%3Aaws%3Arole&\
                RoleSessionName=troop&WebIdentityToken=identity";
    assert!(aws.requests().iter().any(|request| request.text() == form));
}

#[test]
fn requests_fail_without_credentials() {
    let aws = Upstream::respond(aws);
    let node = node(&aws, &[("AWS_EC2_METADATA_DISABLED", "true")], json!({}));
    assert_eq!(node.proxy.get("/").status, 500);
    assert_eq!(aws.count(), 0);
}

/// A gateway in which a function responds to requests for `/fn`.
fn azure_node(azure: &Upstream) -> Node {
    let node = Node::start(&[]);
    node.admin
        .add("/routes", json!({"name": "r", "paths": ["/fn"]}));
    // 127.0.0.1, as the host is made of two parts
    let config = json!({
        "appname": "127", "hostdomain": format!("0.0.1:{}", azure.address.port()),
        "https": false, "functionname": "hello", "apikey": "key", "clientid": "client",
        "timeout": 10_000, "keepalive": 1000,
    });
    node.add_plugin("azure-functions", config);
    node
}

#[test]
fn jq_also_changes_the_responses_of_functions() {
    let azure = Upstream::respond(|request| {
        let is_valid = request.path.ends_with("valid");
        let body = if is_valid {
            r#"{"a":1,"secret":2}"#
        } else {
            "secret"
        };
        Response::ok(body).with("Content-Type", "application/json")
    });
    let node = azure_node(&azure);
    node.add_plugin("jq", json!({"response_jq_program": "del(.secret)"}));
    assert_eq!(node.proxy.get("/fn?valid").expect(200), json!({"a": 1}));
    let other = node.proxy.get("/fn?other");
    assert!(other.status == 502 && !other.text().contains("secret"));
}

#[test]
fn responses_that_end_with_the_connection_are_not_taken_for_empty() {
    let azure = Upstream::serve(|_, connection| {
        connection.write_all(b"HTTP/1.1 200 OK\r\n\r\nhello")?;
        Err(ErrorKind::Other.into())
    });
    assert_eq!(azure_node(&azure).proxy.get("/fn").text(), "hello");
}

#[test]
fn azure_functions_respond_to_requests() {
    let azure = Upstream::respond(|request| {
        Response {
            status: 202,
            ..Response::ok(request.path.clone())
        }
        .with("X-Azure", "1")
    });
    let node = azure_node(&azure);
    let sent = [("X-A", "1"), ("X-Functions-Key", "forged")];
    let response = node.proxy.send("PUT", "/fn/world?a=1", &sent, "body");
    assert_eq!(
        (response.status, response.text()),
        (202, "/api/hello?a=1".into())
    );
    assert_eq!(response.header("X-Azure"), Some("1"));
    let request = &azure.requests()[0];
    assert_eq!(
        (request.method.as_str(), request.text()),
        ("PUT", "body".into())
    );
    assert_eq!(request.header_values("X-Functions-Key"), ["key"]);
    assert_eq!(request.header("X-Functions-ClientId"), Some("client"));
    assert_eq!(request.header("X-A"), Some("1"));
}
