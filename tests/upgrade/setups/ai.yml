# MCP servers and language models.

mcp-server:
  kong.yml:
    services:
      - name: notes
        url: http://<upstream>/mcp
        routes: [{name: notes, paths: [/]}]
        plugins:
          - {name: key-auth}
          - {name: ai-mcp-proxy, config: {mode: passthrough-listener, tools: [{name: delete, acl: {allow: [admin]}}]}}
    consumers:
      - {username: agent, keyauth_credentials: [{key: agent}]}
      - {username: admin}
  requests:
    initialize:
      headers: &with-key {apikey: agent, Accept: &accept "application/json, text/event-stream", MCP-Protocol-Version: &version "2025-11-25"}
      json: &initialize
        jsonrpc: "2.0"
        id: 1
        method: initialize
        params: {protocolVersion: *version, capabilities: {}, clientInfo: {name: client, version: "1"}}
    list: {headers: *with-key, json: &list {jsonrpc: "2.0", id: 2, method: tools/list}}
    call: {headers: *with-key, json: {jsonrpc: "2.0", id: 3, method: tools/call, params: {name: search}}}
    denied: {headers: *with-key, json: {jsonrpc: "2.0", id: 4, method: tools/call, params: {name: delete}}}

mcp-listener:
  kong.yml:
    services:
      - name: notes
        url: http://<upstream>/mcp
        routes:
          - name: notes
            paths: [/notes]
            plugins: [{name: ai-mcp-proxy, tags: [tools], config: {mode: upstream-server, server: {upstream_protocol_version: *version}}}]
    routes:
      - name: listener
        paths: [/]
        plugins: [{name: ai-mcp-proxy, config: {mode: listener, server: {tag: tools, forward_client_headers: true}}}]
  requests:
    initialize:
      headers: &with-token {Authorization: Bearer token, X-Tenant: a, Accept: *accept, MCP-Protocol-Version: *version}
      json: *initialize
    initialized:
      headers: &in-session {<<: *with-token, Mcp-Session-Id: <session>}
      json: {jsonrpc: "2.0", method: notifications/initialized}
    list: {headers: *in-session, json: *list}
    call: {headers: *in-session, json: {jsonrpc: "2.0", id: 3, method: tools/call, params: {name: notes_search}}}

rest-tools:
  kong.yml:
    services:
      - name: users
        url: http://<upstream>
        routes:
          - name: users
            paths: [/users]
            strip_path: false
            plugins:
              - name: ai-mcp-proxy
                config:
                  mode: conversion-listener
                  tools:
                    - name: get_user
                      description: Returns a user.
                      method: GET
                      path: /users/{id}
                      parameters:
                        - {name: id, in: path, required: true, schema: {type: string}}
                        - {name: fields, in: query, schema: {type: string}}
  requests:
    list: {path: /users, headers: &plain {Accept: *accept, MCP-Protocol-Version: *version}, json: *list}
    call:
      path: /users
      headers: *plain
      json: {jsonrpc: "2.0", id: 3, method: tools/call, params: {name: get_user, arguments: {path_id: "7", query_fields: name}}}

language-model:
  kong.yml:
    plugins:
      - name: ai-proxy
        config:
          route_type: llm/v1/chat
          auth: {header_name: Authorization, header_value: Bearer provider-key}
          model: {provider: openai, name: small, options: {upstream_url: http://<upstream>/model, max_tokens: 100}}
  requests:
    chat: {headers: {Authorization: Bearer client-key, Cookie: a=1}, json: {messages: [&hello {role: user, content: Hello}]}}
    other-model: {json: {model: large, messages: [*hello]}}
