"""Which models a client gets from ai-proxy-advanced: ACLs, templates and the names of providers."""

import formats
import openai
import pytest
from clients import HELLO, SDKS, NewProvider, NewRoute, new_consumer
from harness import Gateway
from providers import Provider


@pytest.fixture
def server(new_provider: NewProvider) -> Provider:
    return new_provider("openai")


def rule(**conditions: str) -> dict:
    return {"match": [{"type": kind, "values": [value]} for kind, value in conditions.items()]}


def models_of(provider: Provider) -> list[str]:
    return [request.json()["model"] for request in provider.requests]


def as_azure(target: dict, deployment: str) -> dict:
    target["model"]["provider"] = "azure"
    target["model"]["options"] |= {"azure_instance": "unused", "azure_deployment_id": deployment}
    return target


def test_rules_decide_who_gets_which_model(gateway: Gateway, new_route: NewRoute, server: Provider, sdk: str) -> None:
    guest, member, banned = (new_consumer(gateway) for _ in range(3))
    group = gateway.admin("POST", "/consumer_groups", {"name": f"research-{member['apikey']}"})["name"]
    for consumer in (member, banned):
        gateway.admin("POST", f"/consumer_groups/{group}/consumers", {"consumer": consumer["apikey"]})
    acls = {"allow": [rule(model="small"), rule(consumer_group=group)], "deny": [rule(consumer=banned["apikey"], model="large")]}
    targets = [server.target(name="small"), server.target(name="large")]
    route = new_route({"key-auth": {}, "ai-proxy-advanced": {"acls": acls, "targets": targets}})

    route.ask(sdk, model="large", extra_headers=member)
    for consumer in (guest, banned):
        route.ask(sdk, model="small", extra_headers=consumer)
        with pytest.raises(SDKS[sdk].PermissionDeniedError, match="not allowed to use this model"):
            route.ask(sdk, model="large", extra_headers=consumer)
        with pytest.raises(SDKS[sdk].BadRequestError, match="must be: small"):
            route.ask(sdk, model="other", extra_headers=consumer)
    assert models_of(server) == ["large", "small", "small"]

    for consumer, expected in [(member, ["large", "small"]), (guest, ["small"])]:
        assert [model.id for model in getattr(route, sdk).models.list(extra_headers=consumer)] == expected


def test_a_denied_model_is_no_fallback_and_no_default(new_route: NewRoute, server: Provider, new_provider: NewProvider) -> None:
    denied = new_provider("anthropic")
    balancer = {"failover_criteria": ["http_503", "non_idempotent"]}
    config = {"acls": {"deny": [rule(provider="anthropic")]}, "balancer": balancer, "targets": [denied.target(), server.target()]}
    route = new_route({"ai-proxy-advanced": config})
    assert [route.post({"messages": HELLO}).status for _ in range(2)] == [200, 200]

    server.status = 503
    assert route.post({"model": "m", "messages": HELLO}).status == 503
    assert denied.requests == []


def test_a_client_that_chooses_the_name_cannot_avoid_a_rule(new_route: NewRoute, server: Provider) -> None:
    route = new_route({"ai-proxy-advanced": {"acls": {"deny": [rule(model="large")]}, "targets": [server.target(name=None)]}})
    for fields, status in [
        ({"model": "small"}, 200),
        ({"model": "Large:latest"}, 403),
        ({"model": "small", "fallbacks": ["large"]}, 400),
    ]:
        assert route.post({"messages": HELLO} | fields).status == status

    # A deployment ignores the name in the request.
    deployment = as_azure(server.target(name=None), "large")
    route = new_route({"ai-proxy-advanced": {"acls": {"allow": [rule(model="small")]}, "targets": [deployment]}})
    assert route.post({"model": "small", "messages": HELLO}).status == 403
    assert models_of(server) == ["small"]


def test_the_path_can_choose_the_model(gateway: Gateway, new_route: NewRoute, server: Provider) -> None:
    config = {"acls": {"deny": [rule(model="large")]}, "targets": [server.target(name="$(uri_captures.model)")]}
    route = new_route({"ai-proxy-advanced": config})
    gateway.admin("POST", f"/services/{route.name}/routes", {"paths": [f"~/{route.name}/by/(?<model>[^/]+)"]})

    def ask(in_path: str, in_body: str | openai.Omit) -> None:
        route.openai.with_options(base_url=f"{route.url}/by/{in_path}").chat.completions.create(model=in_body, messages=HELLO)

    ask("qwen3:8b", "qwen3:8b")
    ask("small", openai.omit)
    with pytest.raises(openai.BadRequestError, match="must be: small"):
        ask("small", "other")
    with pytest.raises(openai.PermissionDeniedError):
        ask("large", openai.omit)
    with pytest.raises(openai.BadRequestError, match=r"one valid value for uri_captures\.model"):
        route.ask()
    assert models_of(server) == ["qwen3:8b", "small"]


def test_a_header_can_choose_the_deployment_but_no_other_path(new_route: NewRoute, server: Provider) -> None:
    target = as_azure(server.target("responses", name=None), "west-$(headers.x-model)")
    create = new_route({"ai-proxy": target}).openai.responses.create
    create(input="Hello", extra_headers={"X-Model": "small"})
    with pytest.raises(openai.BadRequestError, match="deployment is invalid"):
        create(input="Hello", extra_headers={"X-Model": "small/../../files?"})
    assert models_of(server) == ["west-small"]


@pytest.mark.parametrize("name", ["cerebras", "dashscope", "databricks", "deepseek", "ollama", "vllm", "xai"])
def test_the_providers_of_kong_get_their_format(new_route: NewRoute, new_provider: NewProvider, name: str) -> None:
    provider = new_provider("ollama" if name == "ollama" else "openai")
    if name == "databricks":
        provider.chat = formats.databricks_chat
    options = {"upstream_url": provider.url} | ({"databricks": {"workspace_instance_id": "unused"}} if name == "databricks" else {})
    route = new_route({"ai-proxy": provider.target() | {"model": {"provider": name, "name": "m", "options": options}}})
    assert route.ask("openai") == "".join(route.stream("anthropic")) == "Hello, world"
    assert route.tokens(2) == [(30, 12)] * 2
