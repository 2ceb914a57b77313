"""An HTTP client that checks each response."""

import http.client
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

Json = dict[str, Any]

TIMEOUT_SECONDS = 600


class OperationFailed(Exception):
    """An operation didn't have the expected result, so its cost says nothing."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise OperationFailed(problem)


@dataclass(frozen=True)
class Response:
    headers: http.client.HTTPMessage
    body: bytes

    def json(self) -> Json:
        parsed: Json = json.loads(self.body)
        return parsed


class Client:
    """Sends requests to a port on loopback, on one connection."""

    def __init__(self, port: int) -> None:
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)

    def call(
        self,
        method: str,
        path: str,
        body: Json | bytes | None = None,
        *,
        headers: Mapping[str, str] | None = None,
        status: int | None = None,
        expect: str = "",
    ) -> Response:
        """Fails unless the response has this status, by default any of 2xx, and its body contains `expect`."""
        sent = json.dumps(body).encode() if isinstance(body, dict) else body
        content_type = {"Content-Type": "application/json"} if sent else {}
        try:
            self.connection.request(method, path, sent, {**content_type, **(headers or {})})
            response = self.connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise OperationFailed(f"{method} {path}: {error!r}") from error

        has_status = response.status == status if status else response.status // 100 == 2
        if not has_status or expect.encode() not in content:
            wanted = f"{status or '2xx'} with {expect!r}"
            raise OperationFailed(f"{method} {path}: expected {wanted}, got {response.status} with {content[:500]!r}")
        return Response(response.headers, content)

    def get(self, path: str, expect: str = "", headers: Mapping[str, str] | None = None) -> Response:
        return self.call("GET", path, headers=headers, expect=expect)

    def read_all_pages(self, path: str, count: int) -> None:
        """Reads a list of the Admin API, which must have this many entities."""
        found = 0
        following = f"{path}{'&' if '?' in path else '?'}size=1000"
        while following:
            page = self.get(following).json()
            found += len(page["data"])
            following = page["next"]
        require(found == count, f"{path} has {found} entities instead of {count}")

    def close(self) -> None:
        """The next request opens a new connection."""
        self.connection.close()
