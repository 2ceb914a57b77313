_format_version: "3.0"

services:
- name: guardrail
  url: grpc://127.0.0.1:50053

- name: model
  url: http://127.0.0.1:8091
  routes:
  - name: chat
    paths: [/v1/chat/completions]
    plugins:
    - name: ai-proxy
      config:
        route_type: llm/v1/chat
        auth: {header_name: Authorization, header_value: Bearer unused}
        model:
          provider: openai
          name: small
          options: {upstream_url: "http://127.0.0.1:8091/v1/chat/completions"}

- name: notes
  url: http://127.0.0.1:8090/mcp
  routes:
  - name: notes
    paths: [/mcp]
    plugins:
    - name: ai-mcp-proxy
      config: {mode: passthrough-listener}

plugins:
- name: ext-proc
  config:
    processors:
    - service: guardrail
      request_body: buffered
      response_body: streamed
      timeout: 10000
