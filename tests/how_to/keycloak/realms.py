"""Two realms of a Keycloak that start.sh has started: a company's, and that of a vendor whose refresh tokens work once.

As a program, this creates them, with the users that its arguments name.
"""

import json
import sys
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import Request, urlopen

KEYCLOAK = "http://127.0.0.1:8080"
PASSWORD = "replace-this-password"


def admin(method: str, path: str, body: object = None) -> bytes:
    """Calls Keycloak's Admin API, whose tokens only last a minute."""
    login = urlencode({"grant_type": "password", "client_id": "admin-cli", "username": "admin", "password": "admin"})
    with urlopen(f"{KEYCLOAK}/realms/master/protocol/openid-connect/token", login.encode()) as response:
        headers = {"Authorization": f"Bearer {json.load(response)['access_token']}", "Content-Type": "application/json"}

    data = None if body is None else json.dumps(body).encode()
    with urlopen(Request(f"{KEYCLOAK}/admin/realms{path}", data, headers, method=method)) as response:
        return bytes(response.read())


def create_realms(groups_by_user: dict[str, str]) -> None:
    """Each user gets an account in both realms. Only the company has groups."""
    for file in sorted(Path(__file__).with_suffix("").glob("*.json")):
        realm = json.loads(file.read_text())
        realm["users"] = [account(name, [group] if "groups" in realm else []) for name, group in groups_by_user.items()]
        admin("POST", "", realm)


def account(name: str, groups: list[str]) -> dict[str, object]:
    profile = {"username": name, "email": f"{name}@example.com", "firstName": name, "lastName": "Example"}
    return {**profile, "enabled": True, "groups": groups, "credentials": [{"type": "password", "value": PASSWORD}]}


def count_vendor_events(kind: str) -> int:
    return len(json.loads(admin("GET", f"/vendor/events?type={kind}&max=1000")))


if __name__ == "__main__":
    create_realms(dict.fromkeys(sys.argv[1:], "support"))
