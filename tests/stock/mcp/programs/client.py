"""The client of Python's SDK, 1.x or 2.x, controlled as `StockClient` in sdks.py describes. Argument: the port."""

import asyncio
import contextlib
import itertools
import json
import ssl
import sys
from collections.abc import AsyncIterator
from importlib.metadata import version
from urllib.parse import parse_qsl, urlsplit

import mcp
from mcp.client.auth import OAuthClientProvider
from mcp.client.streamable_http import streamable_http_client
from mcp.shared import auth

IS_V2 = version("mcp").startswith("2.")
if IS_V2:
    import httpx2 as httpx
else:
    import httpx

# saves loading the system's certificates for each client
NO_AUTHORITIES = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


class Storage:
    tokens: auth.OAuthToken | None = None
    client: auth.OAuthClientInformationFull | None = None

    async def get_tokens(self) -> auth.OAuthToken | None:
        return self.tokens

    async def set_tokens(self, tokens: auth.OAuthToken) -> None:
        self.tokens = tokens

    async def get_client_info(self) -> auth.OAuthClientInformationFull | None:
        return self.client

    async def set_client_info(self, client: auth.OAuthClientInformationFull) -> None:
        self.client = client


class Balancer(httpx.AsyncHTTPTransport):
    """Sends each request for `url` to the next node that accepts a connection."""

    def __init__(self, url: str, nodes: list[str]) -> None:
        super().__init__(verify=NO_AUTHORITIES, limits=httpx.Limits(max_keepalive_connections=0))
        self.port, self.count, self.nodes = urlsplit(url).port, len(nodes), itertools.cycle(nodes)

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        for node in itertools.islice(self.nodes, self.count * 3 if request.url.port == self.port else 0):
            routed = httpx.Request(request.method, node + request.url.path, headers=request.headers, stream=request.stream)
            with contextlib.suppress(httpx.ConnectError):
                return await super().handle_async_request(routed)
        return await super().handle_async_request(request)


class Control:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    def send(self, **message: object) -> None:
        self.writer.write(json.dumps(message).encode() + b"\n")

    async def receive(self) -> dict:
        return json.loads(await self.reader.readline() or "{}")

    async def open_browser(self, url: str) -> None:
        self.send(authorize=url)

    async def callback(self) -> object:
        query = dict(parse_qsl((await self.receive())["query"]))
        return auth.AuthorizationCodeResult(**query) if IS_V2 else (query["code"], query["state"])

    async def progress(self, progress: float, *_: object) -> None:
        self.send(progress=progress)

    async def answer(self, *_: object) -> mcp.types.ElicitResult:
        return mcp.types.ElicitResult(action="accept", content={"color": "green"})

    @contextlib.asynccontextmanager
    async def connect(self, url: str, headers: dict, registration: dict | None, nodes: list[str], **_: object) -> AsyncIterator[object]:
        login = None
        if registration:
            # With `client_id`, the client has a metadata document at that URL.
            metadata, document = auth.OAuthClientMetadata(**registration), registration.get("client_id")
            login = OAuthClientProvider(url, metadata, Storage(), self.open_browser, self.callback, client_metadata_url=document)
        async with httpx.AsyncClient(headers=headers, auth=login, transport=Balancer(url, nodes), timeout=200) as http:
            transport = streamable_http_client(url, http_client=http)
            if IS_V2:
                async with mcp.Client(transport, elicitation_callback=self.answer) as client:
                    self.send(result={"version": client.protocol_version})
                    yield client
            else:
                async with transport as streams, mcp.ClientSession(*streams[:2], elicitation_callback=self.answer) as client:
                    self.send(result={"version": (await client.initialize()).protocolVersion})
                    yield client

    async def run(self) -> None:
        try:
            if options := await self.receive():
                async with self.connect(**options) as client:
                    while command := await self.receive():
                        await self.execute(client, **command)
        except Exception as error:  # noqa: BLE001
            self.send(error=f"the client has ended: {error!r}")
        self.writer.close()

    async def execute(self, client: object, method: str, params: dict) -> None:
        if method == "call_tool":
            params["progress_callback"] = self.progress
        try:
            result = await getattr(client, method)(**params)
            self.send(result=result.model_dump(mode="json", by_alias=True, exclude_none=True))
        except Exception as error:  # noqa: BLE001
            self.send(error=repr(error))


async def main() -> None:
    server = await asyncio.start_server(lambda *streams: Control(*streams).run(), "127.0.0.1", int(sys.argv[1]))
    await server.serve_forever()


asyncio.run(main())
