"""Tools from an OpenAPI description."""

import json
import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path
from urllib.parse import parse_qsl

import pytest
from harness import REPOSITORY, TROOP, Gateway, Lab, request
from sdks import SDKS, Connect, StockClient
from wire import ScriptedServer, WireClient

DESCRIPTION = """
openapi: 3.0.3
info: {title: Pets}
servers: [{url: "http://127.0.0.1:{port}/v1", variables: {port: {default: "PORT"}}}]
paths:
  /pets:
    get:
      operationId: pets.list
      tags: [public]
      parameters:
      - {name: "include[]", in: query, schema: {type: array, items: {type: string}}}
      - {name: ids, in: query, explode: false, schema: {type: array, items: {type: integer}}}
    post:
      operationId: addPet
      summary: 'Adds a pet for ${{ env "DECK_OWNER" }}'
      requestBody: {content: {application/json: {schema: {$ref: "#/components/schemas/Pet"}}}}
  /pets-mcp/{id}?beta=true:
    parameters: [{$ref: "#/components/parameters/Id"}]
    post:
      operationId: renamePet
      tags: [public]
      requestBody: {content: {application/x-www-form-urlencoded: {schema: {type: object}}}}
  /photos:
    post:
      operationId: addPhoto
      requestBody: {content: {multipart/form-data: {}}}
    get:
      operationId: listPhotos
      parameters: [{$ref: "http://127.0.0.1:PORT/common.yaml#/Page"}]
components:
  parameters:
    Id: {name: id, in: path, required: true, schema: {type: integer}}
  schemas:
    Pet:
      type: object
      required: [id, name]
      properties:
        id: {type: integer, readOnly: true}
        name: {type: string}
        color: {type: string, enum: [black, null], nullable: true}
        mother: {nullable: true, allOf: [{$ref: "#/components/schemas/Pet"}]}
"""
ORDERS = """
openapi: 3.0.3
info: {title: Orders}
paths:
  /orders:
    get:
      operationId: listOrders
      parameters:
      - {name: n, in: query, schema: {type: integer}}
      - {name: country, in: query, schema: {type: string, enum: [SE, NO]}}
      - {name: after, in: query, schema: {type: string, enum: [12:30]}}
  /orders/{id}:
    get: {operationId: getOrder}
  /orders/{id}#cancel:
    post: {operationId: cancelOrder}
  /orders/export:
    get: {operationId: exportOrders}
  /orders/import:
    post: {operationId: importOrders, requestBody: {content: {multipart/form-data: {}}}}
"""
# Operations in the forms that the descriptions of GitHub and Stripe have.
REPOSITORIES = """
openapi: 3.0.3
info: {title: Orders}
paths:
  /{repo}/contents/{path}:
    get:
      operationId: getFile
      parameters: [{name: path, in: path, required: true, schema: {type: string}, x-multi-segment: true}]
  /{repo}/branches/{branch}:
    get: {operationId: getBranch, parameters: [{$ref: "#/components/parameters/Branch"}]}
  /{repo}/branches/{branch}/protection:
    get: {operationId: getProtection, parameters: [{$ref: "#/components/parameters/Branch"}]}
  /refs/{ref}:
    delete: {operationId: deleteRef, parameters: [{name: ref, in: path, example: heads/main}]}
  /subscriptions:
    post:
      operationId: subscribe
      parameters: [{name: expand, in: query, style: deepObject, explode: true}]
      requestBody:
        content:
          application/x-www-form-urlencoded:
            schema: {type: object}
            encoding: {items: {style: deepObject, explode: true}, rates: {style: deepObject, explode: true}}
components:
  parameters:
    Branch: {name: branch, in: path, required: true, schema: {type: string}, x-multi-segment: true}
"""
Convert = Callable[..., subprocess.CompletedProcess]


def troop(*arguments: object) -> subprocess.CompletedProcess:
    return subprocess.run([TROOP, *map(str, arguments)], capture_output=True, text=True, timeout=60, check=False)


@pytest.fixture
def convert(tmp_path: Path, scripted: ScriptedServer) -> Convert:
    (tmp_path / "pets.yaml").write_text(DESCRIPTION.replace("PORT", str(scripted.port)))
    return lambda *options: troop("config", "openapi2mcp", tmp_path / "pets.yaml", *options)


@pytest.fixture
def orders(tmp_path: Path, lab: Lab, scripted: ScriptedServer, connect: Connect) -> Callable[..., StockClient]:
    def client(*options: str, description: str = ORDERS) -> StockClient:
        (tmp_path / "orders.yaml").write_text(description)
        result = troop("config", "openapi2mcp", tmp_path / "orders.yaml", "--url", f"http://127.0.0.1:{scripted.port}", *options)
        return connect("python2", f"{lab.gateway(result.stdout).url}/orders-mcp")

    return client


def test_stock_clients_call_the_tools_of_the_file(convert: Convert, lab: Lab, scripted: ScriptedServer, connect: Connect) -> None:
    gateway = lab.gateway(convert().stdout)
    for sdk in SDKS:
        client = connect(sdk, f"{gateway.url}/pets-mcp")
        assert client.names() == ["addPet", "pets_list", "renamePet"]

        pet = {"name": "Rex", "color": None, "mother": {"name": "Bella", "mother": None}}
        client.call("pets_list", query_include=["a", "b"], query_ids=[1, 2])
        client.call("addPet", body=pet)
        client.call("renamePet", path_id=7, body={"name": "Rex II"})

        listed, added, renamed = scripted.received[-3:]
        assert listed.path == "/v1/pets?include%5B%5D=a&include%5B%5D=b&ids=1,2"
        assert json.loads(added.body) == pet
        assert (renamed.path, parse_qsl(renamed.body.decode())) == ("/v1/pets-mcp/7?beta=true", [("name", "Rex II")])


def test_skipped_operations_are_named_and_references_are_not_fetched(convert: Convert, scripted: ScriptedServer) -> None:
    result = convert()
    assert result.returncode == 0
    assert "Skipped addPhoto (POST /photos): its body is multipart/form-data" in result.stderr
    assert "Skipped listPhotos (GET /photos): references to other documents" in result.stderr
    assert "Converted 3 of 5 operations" in result.stderr
    assert scripted.received == []


@pytest.mark.parametrize("name", ["tools.yml", "tools.json"])
def test_lint_only_asks_for_authentication(convert: Convert, tmp_path: Path, name: str) -> None:
    assert convert("-o", tmp_path / name).returncode == 0
    linted = troop("config", "lint", "--json", tmp_path / name)
    assert (linted.returncode, [finding["rule"] for finding in json.loads(linted.stdout)]) == (0, ["open-route"])


def test_operations_are_chosen_by_all_options(convert: Convert) -> None:
    for options, expected in [
        (["--tags", "public"], {"pets_list", "renamePet"}),
        (["--tags", "public", "--methods", "get"], {"pets_list"}),
        (["--operations", "pets.list,addPet"], {"pets_list", "addPet"}),
    ]:
        assert set(re.findall(r"name: (pets_list|\w+Pet)\n", convert(*options).stdout)) == expected


def test_wrong_options_write_nothing(convert: Convert) -> None:
    for options, reason in [
        (["--tags", "publik"], "no operation has the tag 'publik'"),
        (["--operations", "addPhoto"], "there is no tool to write"),
        (["--name", "my pets"], "my pets"),
        (["--path", "pets"], "must start with /"),
    ]:
        result = convert(*options)
        assert (result.returncode, result.stdout) == (1, "")
        assert reason in result.stderr


def test_rest_requests_cannot_reach_other_operations(convert: Convert, lab: Lab, scripted: ScriptedServer) -> None:
    gateway = lab.gateway(convert("--methods", "get").stdout)
    assert gateway.request("POST", "/pets-mcp/pets", {"name": "Rex"}).status == 403
    assert scripted.received == []


def test_arguments_cannot_reach_unchosen_or_skipped_operations(orders, scripted: ScriptedServer) -> None:
    client = orders("--operations", "getOrder,cancelOrder,importOrders")
    for tool, value in [("getOrder", "export"), ("getOrder", "Export"), ("cancelOrder", "import")]:
        result = client.result(tool, path_id=value)
        assert result.get("isError")
        assert "the path of another operation" in result["content"][0]["text"]

    client.call("getOrder", path_id="exports")
    assert [received.path for received in scripted.received] == ["/orders/exports"]


def test_the_service_from_the_admin_api_excludes_unchosen_operations(gateway: Gateway) -> None:
    response = request(gateway.admin_port, "POST", "/ai-mcp-proxy/openapi", {"spec": ORDERS, "operations": ["getOrder"]})
    (tool,) = response.json()["service"]["routes"][0]["plugins"][0]["config"]["tools"]
    assert tool.get("excluded_paths") == ["/orders/export"]


def test_marked_parameters_can_have_slashes(orders, scripted: ScriptedServer) -> None:
    client = orders(description=REPOSITORIES)
    client.call("getFile", path_repo="r", path_path="src/branches/a b/protection")
    client.call("getBranch", path_repo="r", path_branch="feature/x")
    client.call("getProtection", path_repo="r", path_branch="feature/x")
    assert [received.path for received in scripted.received] == [
        "/r/contents/src/branches/a%20b/protection",
        "/r/branches/feature/x",
        "/r/branches/feature/x/protection",
    ]


def test_slashes_lead_to_no_other_operation(orders, scripted: ScriptedServer) -> None:
    client = orders("--operations", "getBranch", description=REPOSITORIES)
    for repo, branch, reason in [
        ("r", "main/protection", "the path of another operation"),
        ("r", "feature/x/Protection", "the path of another operation"),
        ("r", "main/protection/", "end with a slash"),
        ("r", "main//protection", "two slashes in a row"),
        ("r", "main%2Fprotection", "an encoded slash"),
        ("r", "../contents/secret", "can't have . or .."),
        ("r", "%2e%2e/contents/secret", "can't contain . or .."),
        ("r/other", "main", "path_repo can't contain a slash"),
    ]:
        result = client.result("getBranch", path_repo=repo, path_branch=branch)
        assert result.get("isError") and reason in result["content"][0]["text"], (branch, result)
    assert scripted.received == []


def test_the_import_names_a_parameter_that_seems_to_need_slashes(tmp_path: Path) -> None:
    (tmp_path / "api.yaml").write_text(REPOSITORIES)
    notes = troop("config", "openapi2mcp", tmp_path / "api.yaml", "--url", "http://127.0.0.1:1").stderr.splitlines()
    assert [note for note in notes if note.startswith("Check")] == [
        "Check deleteRef (DELETE /refs/{ref}): ref has an example with a slash, which needs x-multi-segment: true"
    ]


def test_lists_in_the_style_deep_object_have_indexes(orders, scripted: ScriptedServer) -> None:
    body = {"items": [{"price": "p1", "rates": ["r1"]}, {"price": "p2"}], "rates": ["r2", "r3"], "tags": ["a", "b"]}
    orders(description=REPOSITORIES).call("subscribe", query_expand=["customer"], body=body)
    (sent,) = scripted.received
    assert sent.path == "/subscriptions?expand%5B0%5D=customer"
    assert parse_qsl(sent.body.decode()) == [
        ("items[0][price]", "p1"),
        ("items[0][rates][0]", "r1"),
        ("items[1][price]", "p2"),
        ("rates[0]", "r2"),
        ("rates[1]", "r3"),
        ("tags", "a"),
        ("tags", "b"),
    ]


def test_descriptions_are_yaml_1_2(orders, scripted: ScriptedServer) -> None:
    orders().call("listOrders", query_n=2, query_country="NO", query_after="12:30")
    assert scripted.received[0].path == "/orders?n=2&country=NO&after=12%3A30"


def test_a_fragment_is_not_sent(orders, scripted: ScriptedServer) -> None:
    orders().call("cancelOrder", path_id="7")
    assert scripted.received[0].path == "/orders/7"


def test_the_documented_authentication(convert: Convert, lab: Lab, scripted: ScriptedServer, connect: Connect) -> None:
    plugins = re.search(r"```yaml\n(.*?)```", (REPOSITORY / "docs/how-to/openapi-tools.md").read_text(), re.DOTALL)[1]
    consumers = "consumers: [{username: agent, keyauth_credentials: [{key: agent-key}]}]\n"
    gateway = lab.gateway(convert().stdout + plugins + consumers)
    connect("python2", f"{gateway.url}/pets-mcp", key="agent-key").call("pets_list")
    WireClient(f"{gateway.url}/pets-mcp", apikey="agent-key", Authorization="Bearer own").call("pets_list")
    credentials = [(received.headers.get_all("Authorization"), received.headers["apikey"]) for received in scripted.received]
    assert credentials == [(["Bearer replace-this-token"], None)] * 2


def test_the_admin_api_rejects_unknown_options(gateway: Gateway) -> None:
    response = request(gateway.admin_port, "POST", "/ai-mcp-proxy/openapi", {"spec": DESCRIPTION, "tag": ["public"]})
    assert response.status == 400
    assert "unknown field `tag`" in response.json()["message"]


def description_with_wide_schemas(operations: int) -> str:
    """Each of its schemas refers to 12 others, so that each tool gets hundreds of small objects."""

    def reference(number: int) -> dict:
        return {"$ref": f"#/components/schemas/s{number % 200}"}

    schemas = {f"s{n}": {"type": "object", "properties": {f"f{k}": reference(n + k) for k in range(1, 13)}} for n in range(200)}
    paths = {f"/p{n}": {"post": {"requestBody": {"content": {"application/json": {"schema": reference(n)}}}}} for n in range(operations)}
    return json.dumps({"openapi": "3.0.3", "servers": [{"url": "http://127.0.0.1"}], "paths": paths, "components": {"schemas": schemas}})


def test_the_tools_take_about_as_much_memory_as_their_text(tmp_path: Path) -> None:
    def peak_megabytes(operations: int) -> int:
        description, output = tmp_path / f"{operations}.json", tmp_path / f"tools-{operations}.json"
        description.write_text(description_with_wide_schemas(operations))
        process = os.posix_spawn(TROOP, [TROOP, "config", "openapi2mcp", str(description), "-o", str(output)], os.environ)
        _, status, usage = os.wait4(process, 0)

        assert status == 0
        assert len(json.loads(output.read_text())["services"][0]["routes"][0]["plugins"][0]["config"]["tools"]) == operations
        return usage.ru_maxrss // 1024

    assert peak_megabytes(100) - peak_megabytes(1) < 25


def test_an_operation_that_is_too_deep_for_a_file_is_skipped(tmp_path: Path) -> None:
    deep = {"name": "q", "in": "query", "schema": {"default": json.loads("[" * 95 + "]" * 95)}}
    paths = {"/a": {"get": {}}, "/b": {"get": {"parameters": [deep]}}}
    (tmp_path / "deep.json").write_text(json.dumps({"openapi": "3.0.3", "paths": paths}))

    result = troop("config", "openapi2mcp", tmp_path / "deep.json", "--url", "http://127.0.0.1")
    assert "(GET /b): its arguments have more than 90 levels" in result.stderr
    assert "Converted 1 of 2" in result.stderr
