"""What ai-proxy sends to providers, its other APIs, and the plugins around it."""

import base64
import json
import subprocess
from urllib.parse import parse_qs

import openai
import pytest
from clients import HELLO, NewProvider, NewRoute, new_consumer
from providers import Provider

AZURE = {"azure_instance": "i", "azure_deployment_id": "d"}


def test_a_request_keeps_its_bytes(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("openai")
    body = '{ "top_p": 0.50,\n "messages": [{"role":"user", "content":"\\u00e9%s"}], "max_tokens" : %d, "model":"m" }\n'
    assert new_route({"ai-proxy": provider.target(max_tokens=7)}).post(body % ("a" * 9000, 100)).status == 200
    assert provider.requests[0].body.decode() == body % ("a" * 9000, 7)


@pytest.mark.parametrize(
    ("kind", "options", "expected"),
    [
        ("openai", {"name": "gpt-5"}, "max_completion_tokens seed stream_options"),
        ("openai", {"name": "gpt-oss"}, "max_tokens seed stream_options"),
        ("azure", AZURE | {"azure_api_version": "2024-10-21"}, "max_completion_tokens seed stream_options"),
        ("azure", AZURE, "max_tokens seed"),
        ("llama2", {"llama2_format": "openai"}, "max_tokens seed stream_options"),
        ("mistral", {"mistral_format": "openai"}, "max_tokens random_seed"),
        ("cohere", {}, "max_tokens seed"),
    ],
)
def test_providers_get_the_names_they_know(new_route: NewRoute, new_provider: NewProvider, kind: str, options: dict, expected: str) -> None:
    provider = new_provider(kind)
    provider.fixed = {"choices": []}
    route = new_route({"ai-proxy": provider.target(max_tokens=7, **options)})
    route.post({"messages": HELLO, "max_completion_tokens": 100, "seed": 1, "stream": True})
    sent = provider.requests[0].json()
    assert sorted(sent.keys() - {"messages", "model", "stream"}) == expected.split()
    assert sent[expected.split()[0]] == 7


def test_a_request_with_too_many_values_is_rejected(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("openai")
    route = new_route({"ai-proxy": provider.target() | {"max_request_body_size": 4 << 20}})
    response = route.post({"messages": HELLO, "metadata": [{}] * 400_000})
    assert (response.status, provider.requests) == (413, [])
    assert "too many values" in response.json()["error"]["message"]


@pytest.mark.parametrize("name", ["Model", "me\u017f\u017fages", "\u0130nput", "max_to\u212aens"])
def test_a_field_in_another_case_is_rejected(new_route: NewRoute, new_provider: NewProvider, name: str) -> None:
    provider = new_provider("openai")
    response = new_route({"ai-proxy": provider.target()}).post({"messages": HELLO, name: "other"})
    assert (response.status, provider.requests) == (400, [])


def test_clients_cannot_multiply_the_limit(new_route: NewRoute, new_provider: NewProvider) -> None:
    with pytest.raises(openai.BadRequestError) as raised:
        new_route({"ai-proxy": new_provider("openai").target(max_tokens=7)}).ask(n=3)
    assert raised.value.param == "n"


def test_only_listed_headers_go_with_the_key_of_the_gateway(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider, origin = new_provider("openai"), "https://app.example.com"
    config = provider.target() | {"allowed_client_headers": ["X-Team"]}
    config["auth"]["allow_override"] = True
    others = {"cors": {"origins": [origin, "https://b.example.com"]}, "request-transformer": {"add": {"headers": ["X-Added:1"]}}}
    route = new_route({"ai-proxy": config} | others)
    headers = {"Origin": origin, "OpenAI-Project": "p", "X-Team": "t", "X-Other": "o", "Cookie": "a=b"}
    for key, expected in [({}, ["X-Team", "X-Added"]), ({"Authorization": "own"}, ["OpenAI-Project", "X-Team", "X-Added"])]:
        assert route.post({"messages": HELLO}, **headers, **key).headers["Access-Control-Allow-Origin"] == origin
        sent = provider.requests[-1].headers
        assert [name for name in [*headers, "X-Added"] if name in sent] == expected
        assert sent.get_all("Authorization") == [key.get("Authorization", "Bearer key-openai")]


@pytest.mark.parametrize(
    ("kind", "path"),
    [
        ("gemini", "/v1beta/openai/chat/completions"),
        ("cohere", "/compatibility/v1/chat/completions"),
        ("huggingface", "/v1/chat/completions"),
        ("bedrock", "/model/a%2Fb%3A0/converse"),
    ],
)
def test_providers_add_their_path(new_route: NewRoute, new_provider: NewProvider, kind: str, path: str) -> None:
    provider = new_provider(kind)
    assert new_route({"ai-proxy": provider.target(name="a/b:0", upstream_url=provider.url)}).ask(model="a/b:0") == "Hello, world"
    assert provider.requests[0].path == path


def test_the_parameter_with_the_key_for_gemini_becomes_a_header(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("gemini")
    new_route({"ai-proxy": provider.target() | {"auth": {"param_name": "key", "param_value": "k", "param_location": "query"}}}).ask()
    assert (provider.requests[0].path, provider.requests[0].headers["Authorization"]) == ("/v1/chat/completions", "Bearer k")


def test_a_service_account_logs_in_once(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider, issuer = new_provider("gemini"), new_provider("gemini")
    issuer.fixed = {"access_token": "issued", "expires_in": 3600}
    key = subprocess.run(["openssl", "genrsa", "2048"], capture_output=True, text=True, check=True).stdout
    account = json.dumps({"client_email": "gateway@example.com", "private_key": key, "token_uri": issuer.url})
    target = provider.target(gemini={"api_endpoint": "127.0.0.1", "project_id": "p", "location_id": "l"})
    route = new_route({"ai-proxy": target | {"auth": {"gcp_use_service_account": True, "gcp_service_account_json": account}}})
    assert route.ask() == route.ask()
    assert (provider.requests[1].headers["Authorization"], provider.requests[1].json()["model"]) == ("Bearer issued", "google/m")
    [login] = issuer.requests
    claims = parse_qs(login.body.decode())["assertion"][0].split(".")[1]
    assert json.loads(base64.urlsafe_b64decode(claims + "=="))["iss"] == "gateway@example.com"


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.parametrize("provider", ["openai", "anthropic", "bedrock"], indirect=True)
def test_completions(new_route: NewRoute, provider: Provider) -> None:
    route = new_route({"ai-proxy": provider.target("completions")})
    assert route.openai.completions.create(model="m", prompt="Hello").choices[0].text == "Hello, world"
    assert route.tokens() == [(30, 12)]


@pytest.mark.parametrize("route_type", ["llm/v1/responses", "preserve"])
def test_responses_are_guarded_and_counted(new_route: NewRoute, new_provider: NewProvider, route_type: str) -> None:
    provider = new_provider("openai")
    plugins = {"ai-proxy": provider.target("responses") | {"route_type": route_type}, "ai-prompt-guard": {"deny_patterns": ["secret"]}}
    route = new_route(plugins, strict=False)
    create = route.openai.responses.create
    assert create(model="m", input="Hello").output_text == "Hello, world"
    assert list(create(model="m", input="Hello", stream=True))[-1].response.output_text == "Hello, world"
    assert route.tokens(2) == [(30, 12)] * 2
    with pytest.raises(openai.BadRequestError):
        create(model="m", input="a secret")
    provider.fault = "close"
    with pytest.raises(openai.APIError, match="incomplete"):
        list(create(model="m", input="Hello", stream=True))


@pytest.mark.parametrize("dimensions", [3, 900_000])
def test_embeddings_of_any_size_are_counted(new_route: NewRoute, new_provider: NewProvider, dimensions: int) -> None:
    route = new_route({"ai-proxy": new_provider("openai").target("embeddings", embeddings_dimensions=dimensions)}, strict=False)
    assert len(route.openai.embeddings.create(model="m", input="Hello").data[0].embedding) == dimensions
    assert route.tokens() == [(30, 0)]


def test_decorated_requests_stay_valid_and_in_order(new_route: NewRoute, new_provider: NewProvider, sdk: str) -> None:
    provider, prompts = new_provider(sdk), {"prepend": [{"content": "Be brief"}]}
    plugins = {"ai-proxy": provider.target(), "ai-prompt-decorator": {"prompts": prompts}}
    new_route({name: config | {"llm_format": sdk} for name, config in plugins.items()}).ask(sdk)
    assert b'{"role":"user","content":"Hello"}' in provider.requests[0].body
    assert "Be brief" in provider.requests[0].json()["messages" if sdk == "openai" else "system"][0].values()


def test_transformers_forward_only_whole_answers(new_route: NewRoute, new_provider: NewProvider, provider: Provider) -> None:
    upstream = new_provider("openai")
    upstream.fixed = {"saved": True}
    route = new_route({"ai-request-transformer": {"prompt": "Translate", "llm": provider.target()}}, url=upstream.url)
    assert route.post("Hallo").status == 200
    provider.answer.is_cut = True
    assert route.post("Hallo").status == 502
    provider.answer.is_cut, provider.answer.pieces = False, [""]
    assert route.post("Hallo").status == 502
    provider.status = 429
    assert route.post("Hallo").status == 429
    assert [request.body for request in upstream.requests] == [b"Hello, world"]


ADVISOR = {"type": "advisor_20260301", "name": "advisor", "model": "big"}
INLINE_ADVISOR = {"type": "tool_addition", "tool": {"type": "tool_definition", "definition": ADVISOR}}


@pytest.mark.parametrize(
    ("fields", "path"),
    [
        ({"models": ["big"]}, "models"),
        ({"fallbacks": [{"model": "big", "max_tokens": 128_000}]}, "fallbacks"),
        ({"tools": [ADVISOR]}, "tools[0].model"),
        ({"messages": [{"role": "system", "content": [INLINE_ADVISOR]}]}, "messages[0].content[0].tool.definition.model"),
    ],
)
def test_no_field_escapes_the_configured_model(new_route: NewRoute, new_provider: NewProvider, fields: dict, path: str) -> None:
    provider, request = (new_provider("anthropic"), {"model": "m", "messages": HELLO} | fields)
    provider.fixed = {"content": []}
    fixed, free = (new_route({"ai-proxy": provider.target(name=name) | {"llm_format": "anthropic"}}) for name in ["m", None])
    response = fixed.post(request)
    assert response.status == 400 and f"'{path}' is not allowed" in response.json()["error"]["message"]
    assert free.post(request).status == 200


def test_the_key_of_a_consumer_is_no_key_for_the_provider(new_route: NewRoute, new_provider: NewProvider) -> None:
    provider = new_provider("openai")
    target = provider.target()
    target["auth"]["allow_override"] = True
    for name, expected in [("Authorization", "Bearer key-openai"), ("apikey", "Bearer own")]:
        route = new_route({"ai-proxy": target, "key-auth": {"key_names": [name], "hide_credentials": False}})
        headers = {"Authorization": "Bearer own"} | {name: new_consumer(route.gateway)["apikey"]}
        assert route.post({"messages": HELLO}, **headers).status == 200
        assert provider.requests[-1].headers.get_all("Authorization") == [expected]
