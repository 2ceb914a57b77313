"""A rule that can't apply never passes in silence."""

import json
import subprocess
from pathlib import Path

import pytest
from harness import TROOP, wait_for
from routes import NewRoute, Route, limit, only_for
from wire import ScriptedServer, WireClient


def alert(route: Route) -> str:
    alerts = route.admin("GET", "/alerts")["data"]
    return "".join(each["detail"] for each in alerts if each["rule"] == "mcp_unmatched_rule" and each["entity"]["name"] == route.name)


def lint(config: dict, folder: Path) -> list[str]:
    (folder / "kong.yml").write_text(json.dumps(config))
    linted = subprocess.run([TROOP, "config", "lint", "kong.yml"], cwd=folder, capture_output=True, text=True, timeout=60, check=False)
    assert "error" not in linted.stderr, linted
    return linted.stdout.splitlines()


def test_a_slip_keeps_the_tool_closed_and_opens_an_alert(route: NewRoute, scripted: ScriptedServer) -> None:
    expected = {}
    for slip in ("lacks the prefix", "has the prefix", "denies a group"):
        listener = route().listener().plugin("key-auth")
        notes = route([scripted.port]).behind(listener)
        delete = f"{notes.name}_delete_note"
        owner, rule, named = {
            "lacks the prefix": (listener, only_for("delete_note", "admins-1"), "delete_note"),
            "has the prefix": (notes, only_for(delete, "admins-1"), delete),
            "denies a group": (listener, {"name": delete, "acl": {"deny": ["staff"]}}, "staff"),
        }[slip]
        owner.change(tools=[rule])
        expected[owner] = f"'{named}'"

        admin, staff = (WireClient(listener.url, apikey=key).initialize() for key in ("admins-1", "staff-1"))
        assert (staff.call(delete).status, staff.tools(), admin.succeeds(delete)) == (403, [f"{notes.name}_search"], True), slip
        shown = listener.admin("GET", f"/routes/{listener.name}/mcp?consumer=staff-1")["tools"]
        assert [each["allowed"] for each in shown if each["name"] == delete] == [False]

    wait_for("all alerts", lambda: all(named in alert(owner) for owner, named in expected.items()))


def test_only_misspelled_names_open_an_alert(route: NewRoute, scripted: ScriptedServer) -> None:
    notes = route([scripted.port]).mcp(
        tools=[only_for("delete_note", "admins-1", "amdins-1")], rate_limiting={"limits": [limit("saerch", 1)]}
    )
    WireClient(notes.url).tools()
    wait_for("an alert", lambda: "saerch" in alert(notes))
    assert alert(notes).startswith("the unknown caller 'amdins-1', the unknown tool 'saerch';")


@pytest.mark.parametrize("guard", [False, True])
def test_a_deny_list_denies_callers_that_nothing_has_identified(route: NewRoute, scripted: ScriptedServer, guard: bool) -> None:
    listener = route().listener()
    notes = route([scripted.port]).behind(listener, default_acl=[{"deny": ["staff-2"]}])
    if guard:
        notes.plugin("ip-restriction", allow=["127.0.0.1"])
    assert not WireClient(listener.url, apikey="staff-2").succeeds(f"{notes.name}_search")
    assert scripted.calls() == []


def test_lint_names_each_slip_and_no_correct_rule(tmp_path: Path) -> None:
    source = {"mode": "upstream-server", "tools": [only_for("notes_export", "anna"), only_for("search", "anna")]}
    listener = {
        "mode": "listener",
        "server": {"tag": "all", "session": {"client": {"secrets": ["{vault://env/not-set-here}"]}}},
        "tools": [only_for("delete_note", "anna"), only_for("notes_search", "anna")],
        "prompts": [{"name": name, "acl": {"allow": ["anna"]}} for name in ("review", "notes_greet")],
        "resources": [{"uri": "notes://pay", "acl": {"deny": ["bob"]}}],
        "default_acl": [{"deny": ["guests", "nobody"]}],
    }
    config = {
        "_format_version": "3.0",
        "consumers": [{"username": "anna"}],
        "consumer_groups": [{"name": "guests"}],
        "services": [{"name": "notes", "url": "http://127.0.0.1/mcp", "routes": [{"name": "notes", "paths": ["/notes"]}]}],
        "routes": [{"name": "all", "paths": ["/mcp"]}],
        "plugins": [
            {"name": "ai-mcp-proxy", "route": "notes", "tags": ["all"], "config": source},
            {"name": "ai-mcp-proxy", "route": "all", "config": listener},
        ],
    }
    named = [line.split("'")[-2] for line in lint(config, tmp_path) if line.endswith("[mcp-unmatched-rule]")]
    assert sorted(named) == ["bob", "delete_note", "guests", "nobody", "notes_export", "review"]


ANNA = {"allow": ["anna"]}
GROUP_TYPO = {"include_consumer_groups": True, "default_acl": [{"deny": ["geusts"]}]}
LUA = {"name": "pre-function", "config": {"access": ["local a = 1"]}}
KEYS = {"name": "key-auth"}


@pytest.mark.parametrize(
    ("options", "plugins", "expected"),
    [
        (GROUP_TYPO, [LUA | {"route": "other"}], "unknown caller 'geusts'"),
        (GROUP_TYPO, [LUA | {"route": "all"}], None),
        (GROUP_TYPO, [LUA], None),
        ({"rate_limiting": {"limits": [{"method": "tool/call", "limit": 1, "window_size": 1}]}}, [], "unknown method 'tool/call'"),
        ({"tools": [{"name": "notes_a", "digest": "a" * 64}]}, [], "tools[].digest"),
        ({"tools": [{"name": "notes_a", "digest": "a" * 64}], "pinning": "warn"}, [], None),
        ({"tools": [{"name": "notes_a", "acl": {"allow": None}}]}, [], "neither allow nor deny"),
        ({"tools": [{"name": "notes_a", "acl": {"deny": ["anna"]}}], "default_acl": [ANNA]}, [], None),
        ({"tools": [{"name": "notes_a", "acl": {"deny": ["anna"]}}]}, [], None),
        ({"server": {"tag": "al"}}, [], "no source with the tag 'al'"),
        ({}, [KEYS | {"route": "notes"}], "its source 'notes' has"),
        ({}, [KEYS | {"route": "notes"}, KEYS | {"route": "all"}], None),
    ],
)
def test_lint_names_what_would_silently_not_work(tmp_path: Path, options: dict, plugins: list[dict], expected: str | None) -> None:
    listener = {"mode": "listener", "server": {"tag": "all", "read_unlisted_resources": False}, **options}
    config = {
        "_format_version": "3.0",
        "consumers": [{"username": "anna"}],
        "services": [
            {"name": name, "url": "http://127.0.0.1/mcp", "routes": [{"name": name, "paths": [f"/{name}"]}]} for name in ("notes", "other")
        ],
        "routes": [{"name": "all", "paths": ["/mcp"]}],
        "plugins": [
            {"name": "ai-mcp-proxy", "route": "notes", "tags": ["all"], "config": {"mode": "upstream-server", "default_acl": [ANNA]}},
            {"name": "ai-mcp-proxy", "route": "all", "config": listener},
            *plugins,
        ],
    }
    found = [line for line in lint(config, tmp_path) if "[mcp-" in line]
    others = [line for line in found if not line.endswith("[mcp-session-secret]")]
    assert len(found) - len(others) == 1, "the file was linted"
    assert [expected in line for line in others] == [True] if expected else others == [], others


ENTRA = "https://login.microsoftonline.com/tenant/v2.0"
BY_CLAIM = {"acl_attribute_type": "oauth_access_token", "default_acl": [{"scope": "tools", "allow": ["readers"]}]}


@pytest.mark.parametrize(
    ("login", "rules", "is_named"),
    [
        ({}, {}, True),
        ({}, BY_CLAIM | {"access_token_claim_field": "scp"}, True),
        ({"consumer_groups_claim": ["roles"], "consumer_groups_optional": True}, {}, True),
        ({}, BY_CLAIM | {"access_token_claim_field": "roles"}, False),
        ({"consumer_groups_claim": ["roles"]}, {}, False),
        ({"consumer_claim": ["oid"]}, {}, False),
        ({"authorization_servers": ["https://id.test"]}, {}, False),
    ],
)
def test_lint_names_a_login_that_admits_a_whole_entra_tenant(tmp_path: Path, login: dict, rules: dict, is_named: bool) -> None:
    plugins = [
        {"name": "ai-mcp-oauth2", "config": {"resource": "https://mcp.test/mcp", "authorization_servers": [ENTRA]} | login},
        {"name": "ai-mcp-proxy", "config": {"mode": "passthrough-listener"} | rules},
    ]
    service = {"name": "notes", "url": "http://127.0.0.1/mcp", "routes": [{"name": "notes", "paths": ["/mcp"]}], "plugins": plugins}
    findings = "\n".join(lint({"_format_version": "3.0", "services": [service]}, tmp_path))

    assert "[mcp-session-secret]" in findings, "the file was linted"
    assert ("[mcp-open-tenant]" in findings) == is_named, findings
