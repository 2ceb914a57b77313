"""The plugin grpc-gateway in front of grpcio."""

import json
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from echo_gateway import PROTO, EchoGateway, Plugins
from echo_server import FAILURE
from harness import Response, free_port

Api = Callable[..., Response]
EMPTY = {"text": "", "data": "", "count": 0, "fail": 0, "hang": False, "tags": [], "color": "NONE"}


def publish(echo: EchoGateway, proto: str | Path = PROTO, plugins: Plugins | None = None, **service: object) -> Api:
    host = echo.publish({"grpc-gateway": {"proto": str(proto)}, **(plugins or {})}, {"protocols": ["http"]}, **service)
    return lambda method, path, body=None, **headers: echo.node.request(method, path, body, {"Host": host, **headers})


@pytest.fixture(scope="module")
def api(echo: EchoGateway) -> Api:
    return publish(echo)


def test_path_and_query_become_the_message(api: Api) -> None:
    query = "count=9007199254740993&tags=a&tags=b+c&replyTo.hang=true&color=1&sent_at=2020-01-02T03:04:05Z&unknown=1&text=other"
    response = api("GET", f"/v1/say/%C3%A4%20%2541?{query}", tail="1")
    assert (response.headers["Content-Type"], response.headers["tail"]) == ("application/json", "1")
    assert response.json() == EMPTY | {
        "text": "ä %41",
        "count": 9007199254740993,
        "tags": ["a", "b c"],
        "reply_to": EMPTY | {"hang": True},
        "color": "RED",
        "sent_at": "2020-01-02T03:04:05Z",
    }


def test_the_body_cannot_replace_the_path(api: Api) -> None:
    assert api("POST", "/v1/say/a?count=1", {"text": "b", "data": "AP8=", "unknown": 1}).json() == EMPTY | {"text": "a", "data": "AP8="}
    replied = api("PUT", "/v1/notes/7:reply?count=1", {"text": "b", "count": "2"}).json()
    assert replied == EMPTY | {"count": 1, "reply_to": EMPTY | {"text": "notes/7", "count": 2}}


def test_a_literal_path_wins_and_can_return_one_field(api: Api) -> None:
    assert api("GET", "/v1/say/tags?tags=a").json() == ["a"]


def test_a_large_message(api: Api) -> None:
    assert len(api("POST", "/v1/say/a", {"tags": ["a" * 1_200_000]}).json()["tags"][0]) == 1_200_000


def test_a_message_with_too_many_values_is_rejected_before_it_is_parsed(api: Api) -> None:
    objects = "[" + "{}," * 1_300_000 + "{}]"
    response = api("POST", "/v1/say/a", f'{{"unknown":{objects}}}')
    assert (response.status, "too many values" in response.json()["message"]) == (413, True)
    assert api("POST", "/v1/say/a", {"tags": [objects]}).json()["tags"] == [objects]


@pytest.mark.parametrize("headers", [{}, {"head": "1"}])
def test_a_status_in_headers_or_trailers_becomes_that_of_http(api: Api, headers: dict[str, str]) -> None:
    response = api("GET", "/v1/say/a?fail=5", **headers)
    assert (response.status, response.json()) == (404, {"code": 5, "message": FAILURE})


def test_a_stream_has_a_line_for_each_message(api: Api) -> None:
    assert api("GET", "/v1/repeat/0").body == b""
    assert api("GET", "/v1/repeat/0?fail=7").status == 403
    lines = [json.loads(line) for line in api("GET", "/v1/repeat/2?fail=7").body.splitlines()]
    assert lines == [EMPTY | {"count": 2, "fail": 7}] * 2 + [{"error": {"code": 7, "message": FAILURE}}]


def test_invalid_requests_do_not_reach_the_server(echo: EchoGateway, api: Api) -> None:
    before = len(echo.server.calls)
    for path in ("/v1/say", "/v1/say/%FF", "/v1/repeat/x", "/v1/say/a?color=BLUE", "/v1/say/a?hang=maybe", "/v1/say/a?reply_to=1"):
        assert api("GET", path).status == 400, path
    for body in ("{", "[]", '{"count": 1.5}', '{"reply_to":' * 5000):
        assert api("POST", "/v1/say/a", body).status == 400, body
    assert api("POST", "/demo.Echo/Join", {}).status == 400
    assert api("POST", "/v1/say/a", **{"Content-Length": "5000000"}).status == 413
    assert len(echo.server.calls) == before


def test_deep_nesting_does_not_crash_the_node(api: Api) -> None:
    assert api("POST", "/v1/say/a", '{"reply_to":' * 90 + "{}" + "}" * 90).status == 200
    assert api("POST", "/v1/say/a", '{"reply_to":' * 125 + "{}" + "}" * 125).status >= 400


def test_errors_of_the_gateway_stay_http(echo: EchoGateway) -> None:
    api = publish(echo, plugins={"rate-limiting": {"year": 1, "policy": "local"}}, port=free_port())
    assert api("GET", "/v1/say/a").status == 502
    limited = api("GET", "/v1/say/a")
    assert (limited.status, limited.json()["message"]) == (429, "API rate limit exceeded")


def test_later_plugins_get_json(echo: EchoGateway) -> None:
    api = publish(echo, plugins={"response-transformer": {"remove": {"json": ["text"]}}})
    assert EMPTY.keys() - api("GET", "/v1/say/a").json().keys() == {"text"}


def test_cors_decides_about_origins_if_it_is_there(echo: EchoGateway, api: Api) -> None:
    strict = publish(echo, plugins={"cors": {"origins": ["http://a.test", "http://b.test"]}})
    allowed = [each("GET", "/v1/say/a", Origin="http://c.test").headers["Access-Control-Allow-Origin"] for each in (api, strict)]
    assert allowed == ["*", None]


def test_a_file_can_arrive_later_and_import_others(echo: EchoGateway, tmp_path: Path) -> None:
    api = publish(echo, tmp_path / "v1/all.proto")
    assert api("GET", "/v1/say/a").status == 500
    (tmp_path / "v1").mkdir()
    shutil.copy(PROTO, tmp_path / "v1")
    (tmp_path / "v1/all.proto").write_text('syntax = "proto3"; import public "v1/echo.proto";')
    assert api("GET", "/v1/say/a").status == 200


def test_an_invalid_file_is_reported_with_its_line(echo: EchoGateway, tmp_path: Path) -> None:
    (tmp_path / "bad.proto").write_text('syntax = "proto3";\nmessage {')
    assert publish(echo, tmp_path / "bad.proto")("GET", "/").status == 503
    assert "bad.proto:2:" in json.dumps(echo.node.admin("GET", "/status"))


def test_a_file_may_have_the_mistakes_that_kong_accepts(echo: EchoGateway, tmp_path: Path) -> None:
    nested = 'additional_bindings { get: "/b/{text=**}" additional_bindings: [{ custom { kind: "HEAD" path: "/c" } }] }'
    (tmp_path / "lax.proto").write_text(f"""syntax = "proto3"; package demo;
        message Note {{
          required string text = 1;
        }}
        service Echo {{
          rpc Say(Note) returns (Note) {{ option (google.api.http) = {{ get: "/a" {nested} post: "/a/" body: "*" }} }};
          rpc Join(stream Note) returns (Note) {{ option (google.api.http) = {{ delete: "/d/{{text}}" }}; }}
        }}""")
    api = publish(echo, tmp_path / "lax.proto")
    for request in (("GET", "/a?text=x"), ("POST", "/a/", {"text": "x"}), ("GET", "/b/x"), ("DELETE", "/d/x")):
        assert api(*request).json() == {"text": "x"}
    assert api("HEAD", "/c").status == 200
