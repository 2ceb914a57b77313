# A stdio MCP server behind a bridge and Troop. See docs/how-to/mcp-stdio.md.
name: troop-mcp-stdio

services:
  troop:
    image: troop
    build: ../..
    environment:
      KONG_DATABASE: "off"
      KONG_DECLARATIVE_CONFIG: /kong.yml
      MCP_SECRET: ${MCP_SECRET:?set it to the output of openssl rand -hex 32}
    volumes: ["./kong.yml:/kong.yml:ro"]
    ports: ["127.0.0.1:8000:8000"]
    depends_on:
      memory: {condition: service_healthy}

  # The bridge has no authentication, so it publishes no port.
  memory:
    image: node:22-slim
    user: node
    init: true
    command:
    - npx
    - --yes
    - --package=supergateway@4.0.0
    - --package=@modelcontextprotocol/server-memory@2026.8.31
    - supergateway
    - --stdio=mcp-server-memory
    - --outputTransport=streamableHttp
    - --stateful
    - --sessionTimeout=3600000
    - --healthEndpoint=/health
    - --logLevel=none
    - --port=8090
    environment:
      MEMORY_FILE_PATH: /var/tmp/memory.jsonl
    # A new volume gets the permissions of this folder, which the user `node` can write to.
    volumes: ["memory:/var/tmp"]
    healthcheck:
      test: [CMD, node, -e, "fetch('http://127.0.0.1:8090/health')"]
      interval: 5s
      start_period: 2m

volumes:
  memory:
