"""A hosted server of Python's SDK, which only accepts the tokens of its own provider. Arguments: the port, and a realm's issuer.

It prints a line for each issue that it creates.
"""

import sys

import jwt
from mcp.server.auth.provider import AccessToken
from mcp.server.auth.settings import AuthSettings
from mcp.server.mcpserver import Context, MCPServer

PORT, ISSUER = int(sys.argv[1]), sys.argv[2]
KEYS = jwt.PyJWKClient(f"{ISSUER}/protocol/openid-connect/certs")


def claims_of(token: str) -> dict:
    return jwt.decode(token, KEYS.get_signing_key_from_jwt(token), ["RS256"], audience="tracker", issuer=ISSUER)


class Verifier:
    async def verify_token(self, token: str) -> AccessToken | None:
        try:
            claims = claims_of(token)
        except jwt.PyJWTError:
            return None
        return AccessToken(token=token, client_id=claims["azp"], subject=claims["preferred_username"], scopes=[])


settings = AuthSettings(issuer_url=ISSUER, resource_server_url=f"http://127.0.0.1:{PORT}/mcp", validate_token_resource=False)
server = MCPServer("tracker", log_level="WARNING", token_verifier=Verifier(), auth=settings)


@server.tool()
async def whoami(ctx: Context) -> str:
    """Names the account that makes this call."""
    return f"You are {ctx.request_context.request.user.access_token.subject} at the tracker."


@server.tool()
async def create_issue(title: str) -> str:
    """Creates an issue."""
    print(f"created {title!a}", flush=True)
    return "Created."


server.run("streamable-http", port=PORT)
