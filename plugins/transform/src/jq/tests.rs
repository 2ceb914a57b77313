//! Tests of programs and of the plugin.

use schema::json;
use troop_plugin::testing::{exchange, exchange_with_body, plugin, rejected_config, run, values};

use super::*;

fn options(changed: Value) -> JqOptions {
    let config = json!({"request_jq_program": ".", "request_jq_program_options": changed});
    let jq: Jq = plugin(config);
    jq.request.expect("a program").options
}

/// The output of a program without its last line break.
fn output(code: &str, input: &str) -> Result<String, String> {
    let program = JqProgram::compile(code)?;
    let output = program.run(input.as_bytes(), options(json!({})));
    let output = output.map_err(|error| error.to_string())?;
    let output = String::from_utf8(output).expect("UTF-8");
    Ok(output.trim_end_matches('\n').to_owned())
}

#[test]
fn programs_work_like_in_jq() {
    for (code, input, expected) in [
        (
            ".",
            r#"{"b":1,"a":[1.0,1.5e3,"é\n",null,true]}"#,
            r#"{"b":1,"a":[1.0,1500.0,"é\n",null,true]}"#,
        ),
        (".a.b[1]", r#"{"a":{"b":[1,2]}}"#, "2"),
        (".a.b.c", "{}", "null"),
        (".[-1], .[1:], .[:1]", "[1,2,3]", "3\n[2,3]\n[1]"),
        (".a.b = 1", "null", r#"{"a":{"b":1}}"#),
        (".a[2] = 1", "{}", r#"{"a":[null,null,1]}"#),
        (
            "del(.a, .b[0])",
            r#"{"a":1,"b":[1,2],"c":3}"#,
            r#"{"b":[2],"c":3}"#,
        ),
        ("del(.[] | select(. > 1))", "[1,2,3,1]", "[1,1]"),
        (".[] |= .+1", r#"{"a":1,"b":2}"#, r#"{"a":2,"b":3}"#),
        (".a += 1 | .b //= 5", r#"{"a":1}"#, r#"{"a":2,"b":5}"#),
        (
            "map(select(.x > 1).y)",
            r#"[{"x":1,"y":1},{"x":2,"y":2}]"#,
            "[2]",
        ),
        ("with_entries(.value += 1)", r#"{"a":1}"#, r#"{"a":2}"#),
        (
            "group_by(.a) | map(length)",
            r#"[{"a":2},{"a":1},{"a":2}]"#,
            "[1,2]",
        ),
        (
            "sort, unique, add, (map(-.) | min)",
            "[3,1,3]",
            "[1,3,3]\n[1,3]\n7\n-3",
        ),
        (
            "keys, length, has(\"a\")",
            r#"{"b":1,"a":2}"#,
            "[\"a\",\"b\"]\n2\ntrue",
        ),
        (
            r#""\(.a)-\(.b)" | ascii_upcase"#,
            r#"{"a":"x","b":[1]}"#,
            r#""X-[1]""#,
        ),
        (
            r#"split(","), index("b"), indices("b")"#,
            r#""a,b""#,
            "[\"a\",\"b\"]\n2\n[2]",
        ),
        (
            "test(\"^a\"), gsub(\"a\"; \"b\")",
            r#""aXa""#,
            "true\n\"bXb\"",
        ),
        (
            "@base64, @uri, @json",
            r#""a b""#,
            "\"YSBi\"\n\"a%20b\"\n\"\\\"a b\\\"\"",
        ),
        ("@csv", r#"[1,"a\"b",null]"#, r#""1,\"a\"\"b\",""#),
        ("tonumber, tostring", r#""12""#, "12\n\"12\""),
        (
            "18446744073709551615, . - 1",
            "18446744073709551615",
            "18446744073709551615\n18446744073709551614",
        ),
        ("7 / 2, 7 % 2, 6 / 2, -(1)", "null", "3.5\n1\n3\n-1"),
        ("5.5 % 2, -5.5 % 2, 5 % 2.9", "null", "1\n-1\n1"),
        ("infinite | isinfinite, . > 1e308", "null", "true\ntrue"),
        ("has(\"a\"), has(0), reverse", "null", "false\nfalse\n[]"),
        ("flatten(1)", "[]", "[]"),
        ("flatten(1), flatten(2)", "[[],[1,[2]]]", "[1,[2]]\n[1,2]"),
        (
            "pick(.items[0].id, .a.b)",
            r#"{"items":[{"id":1,"x":2},3]}"#,
            r#"{"items":[{"id":1}],"a":{"b":null}}"#,
        ),
        ("reverse", "[1,2]", "[2,1]"),
        (
            "\"ab\" * 2, {a:{b:1}} * {a:{c:2}}",
            "null",
            "\"abab\"\n{\"a\":{\"b\":1,\"c\":2}}",
        ),
        ("[paths], [..] | length", "[[1]]", "2\n3"),
        (
            "to_entries, (tojson | fromjson)",
            r#"{"a":1}"#,
            "[{\"key\":\"a\",\"value\":1}]\n{\"a\":1}",
        ),
        (
            "transpose, flatten",
            "[[1,2],[3]]",
            "[[1,3],[2,null]]\n[1,2,3]",
        ),
        (
            "contains({a:[1]}), inside({a:[1,2],b:1})",
            r#"{"a":[1,2]}"#,
            "true\ntrue",
        ),
        (
            "nan | isnan, (. < 1), tojson",
            "null",
            "true\ntrue\n\"null\"",
        ),
        ("try error(\"x\") catch .", "null", "\"x\""),
        ("env", "null", "{}"),
        ("empty", "1", ""),
        (
            "def f(g): if . > 5 then . else g | f(g) end; f(. + 1)",
            "1",
            "6",
        ),
        (
            "reduce .[] as [$a, $b] ({}; .[$a] = $b)",
            r#"[["x",1]]"#,
            r#"{"x":1}"#,
        ),
    ] {
        assert_eq!(output(code, input).as_deref(), Ok(expected), "{code}");
    }
}

#[test]
fn output_options() {
    let input = r#"{"b":"é😀","a":[]}"#.as_bytes();
    for (code, changed, expected) in [
        (".", json!({}), "{\"b\":\"é😀\",\"a\":[]}\n"),
        (
            ".",
            json!({"sort_keys": true}),
            "{\"a\":[],\"b\":\"é😀\"}\n",
        ),
        (
            ".",
            json!({"compact_output": false}),
            "{\n  \"b\": \"é😀\",\n  \"a\": []\n}\n",
        ),
        (".b, .b", json!({"raw_output": true}), "é😀\né😀\n"),
        (".b, .a", json!({"join_output": true}), "é😀[]"),
        (
            ".b",
            json!({"ascii_output": true}),
            "\"\\u00e9\\ud83d\\ude00\"\n",
        ),
    ] {
        let program = JqProgram::compile(code).expect(code);
        let written = program.run(input, options(changed)).expect(code);
        assert_eq!(
            String::from_utf8(written).as_deref(),
            Ok(expected),
            "{code}"
        );
    }
}

#[test]
fn programs_that_need_too_much_are_ended() {
    let time = "took longer than a second";
    let memory = "needed more than 64 MiB of memory";
    let calls = "too many nested calls";
    for (code, expected) in [
        ("def f: f; f", time),
        ("[range(1000000000) | \"x\" * 1000000]", memory),
        ("last(range(1000000000000))", time),
        ("\"x\" * 1000000000000", memory),
        ("reduce range(100) as $i (\"x\"; . + .)", memory),
        ("reduce range(100) as $i ([1]; [., .])", memory),
        (".[1000000000] = 1", memory),
        ("\"[\" + \"{},\" * 300000 + \"1]\" | fromjson", memory),
        ("def f: 1 + f; f", calls),
        ("def f(g): f(g | .); f(.)", calls),
        (
            "reduce range(1000) as $i (1; [.])",
            "a value is nested too deeply",
        ),
    ] {
        assert_eq!(output(code, "null").unwrap_err(), expected, "{code}");
    }
    // raw, as a busy machine can take more than a second to escape this much text
    let program = JqProgram::compile("(\"x\" * 100000) as $x | repeat($x)").expect("a program");
    let output = program.run(b"null", options(json!({"raw_output": true})));
    let error = output.expect_err("too much output").to_string();
    assert_eq!(error, "the output is larger than 8 MiB");
}

#[test]
fn errors_of_programs_contain_no_values() {
    let secret = r#"{"a":"secret"}"#;
    for (code, expected) in [
        (".a + 1", "cannot calculate string + number"),
        ("1 / 0", "cannot divide by zero"),
        ("1 % 0.5", "cannot divide by zero"),
        (".a[0]", "cannot index string with number"),
        (".a | tonumber", "cannot parse as number"),
        ("error(\"no name\")", "no name"),
        ("halt", "halt is not supported"),
    ] {
        assert_eq!(output(code, secret).unwrap_err(), expected, "{code}");
    }
    assert_eq!(output(".", "{").unwrap_err(), "the body is not valid JSON");
}

#[test]
fn programs_are_checked_when_they_are_configured() {
    let deep = format!("{}1{}", "(".repeat(15_000), ")".repeat(15_000));
    assert_eq!(output(&deep, "1").as_deref(), Ok("1"));
    for (code, expected) in [
        (".a | ", "expected term at the end"),
        ("foo", "there is no filter 'foo'"),
        ("$x", "there is no variable '$x'"),
        ("input", "there is no filter 'input'"),
        ("{", "expected closing brace at the end"),
        ("import \"a\" as a; .", "modules are not supported"),
        (&" ".repeat(40_000), "the program is longer than 32 KiB"),
    ] {
        let found = rejected_config::<Jq>(json!({"response_jq_program": code}));
        assert_eq!(found["config"]["response_jq_program"], expected, "{code}");
    }
    let found = rejected_config::<Jq>(json!({}));
    assert!(
        found["@entity"].is_array() || found["config"].is_object(),
        "{found}"
    );
}

const JSON: (&str, &str) = ("Content-Type", "application/json; charset=utf-8");

#[test]
fn requests_are_transformed() {
    let types = ["application/json", "text/json"];
    let jq: Jq = plugin(json!({"request_jq_program": ".a", "request_if_media_type": types}));
    run(async {
        let mut x = exchange_with_body("POST", "/", &[JSON], r#"{"a":"b"}"#);
        assert!(jq.access(&mut x).await.is_ok());
        assert_eq!(values(&x.request.headers, "content-length"), ["4"]);
        assert_eq!(
            x.request.body.collect(100).await.expect("a body"),
            "\"b\"\n"
        );

        let text = [("Content-Type", "text/plain")];
        let mut x = exchange_with_body("POST", "/", &text, "a: b");
        assert!(jq.access(&mut x).await.is_ok());
        assert_eq!(x.request.body.collect(100).await.expect("a body"), "a: b");
        assert!(jq.access(&mut exchange("POST", "/", &[JSON])).await.is_ok());

        for (headers, body, status) in [
            (&[JSON][..], "{", 400),
            (&[text[0], JSON], "{", 415),
            (&[text[0]], r#"{"a":"b"}"#, 415),
            (&[("Content-Type", "application/json;")], "{", 400),
            (&[("Content-Type", "application/json; charset")], "{", 415),
            (
                &[("Content-Type", "application/json; charset=utf-7")],
                "{}",
                415,
            ),
            (&[JSON], "[]", 500),
            (&[JSON, ("Content-Encoding", "br")], "{}", 415),
            (&[JSON, ("Content-Encoding", "gzip")], "{}", 400),
        ] {
            let mut x = exchange_with_body("POST", "/", headers, body);
            let reply = jq.access(&mut x).await.unwrap_err();
            assert_eq!(reply.status, status, "{headers:?} {body}");
        }
    });
}

#[test]
fn responses_are_transformed() {
    let jq: Jq = plugin(json!({
        "response_jq_program": "del(.secret)",
        "response_jq_program_options": {"join_output": true},
        "response_if_media_type": ["application/*"],
    }));
    run(async {
        let mut x = exchange("GET", "/", &[("Range", "bytes=1-")]);
        assert!(jq.access(&mut x).await.is_ok());
        assert!(!x.request.headers.contains("range"));
        x.response.status = 200;
        x.response.headers.append(JSON.0, JSON.1);
        x.response.headers.append("Content-Encoding", "gzip");
        let compressed = gzip::compress(br#"{"secret":1,"a":2}"#).expect("compressed");
        x.response.body = Bytes::from(compressed).into();
        assert!(jq.needs_response(&x));
        assert!(jq.response(&mut x).await.is_ok());
        assert!(!x.response.headers.contains("content-encoding"));
        assert_eq!(values(&x.response.headers, "content-length"), ["7"]);
        assert_eq!(
            x.response.body.collect(100).await.expect("a body"),
            r#"{"a":2}"#
        );

        x.response.body = Bytes::from_static(b"secret").into();
        assert_eq!(jq.response(&mut x).await.unwrap_err().status, 502);
        x.response.headers.set(JSON.0, "application/json;");
        assert!(jq.needs_response(&x));
        x.response.status = 404;
        assert!(!jq.needs_response(&x));
    });
}
