# Envoy as a peer: it forwards everything and keeps its connections to the upstream. It only logs requests, applies
# policies, calls a processor and reads MCP or LLM requests in scenarios that compare equal work.
static_resources:
  listeners:
  - name: http
    address: {socket_address: {address: {{http_host}}, port_value: {{http_port}}}}
    filter_chains:
    - filters:
      - &manager
        name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: all
          codec_type: AUTO
          stream_idle_timeout: 0s
          upgrade_configs: [{upgrade_type: websocket}]
          {{with_log}}access_log:
          {{with_log}}- name: envoy.access_loggers.file
          {{with_log}}  typed_config:
          {{with_log}}    "@type": type.googleapis.com/envoy.extensions.access_loggers.file.v3.FileAccessLog
          {{with_log}}    path: {{directory}}/requests.log
          {{with_log}}    log_format:
          {{with_log}}      json_format: {{log_format}}
          http_filters:
          {{with_policies}}- name: envoy.filters.http.jwt_authn
          {{with_policies}}  typed_config:
          {{with_policies}}    "@type": type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication
          {{with_policies}}    rules: [{match: {prefix: /}, requires: {provider_name: loadtest}}]
          {{with_policies}}    providers:
          {{with_policies}}      loadtest:
          {{with_policies}}        issuer: {{issuer}}
          {{with_policies}}        local_jwks: {inline_string: '{"keys": [{"kty": "oct", "alg": "HS256", "k": "{{secret_base64}}"}]}'}
          {{with_policies}}        jwt_cache_config: {jwt_cache_size: 100}
          {{with_policies}}        forward: true
          {{with_policies}}        claim_to_headers: [{header_name: x-credential-identifier, claim_name: iss}]
          {{with_policies}}- name: envoy.filters.http.local_ratelimit
          {{with_policies}}  typed_config:
          {{with_policies}}    "@type": type.googleapis.com/envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit
          {{with_policies}}    stat_prefix: limit
          {{with_policies}}    token_bucket: {max_tokens: {{limit}}, tokens_per_fill: 1, fill_interval: 60s}
          {{with_policies}}    filter_enabled: {runtime_key: limit_enabled, default_value: {numerator: 100}}
          {{with_policies}}    filter_enforced: {runtime_key: limit_enforced, default_value: {numerator: 100}}
          {{with_policies}}    enable_x_ratelimit_headers: DRAFT_VERSION_03
          {{with_processor}}- name: envoy.filters.http.ext_proc
          {{with_processor}}  typed_config:
          {{with_processor}}    "@type": type.googleapis.com/envoy.extensions.filters.http.ext_proc.v3.ExternalProcessor
          {{with_processor}}    grpc_service: {envoy_grpc: {cluster_name: grpc}}
          {{with_processor}}    message_timeout: 60s
          {{with_llm}}- name: envoy.filters.http.ai_protocol_manager
          {{with_llm}}  typed_config:
          {{with_llm}}    "@type": type.googleapis.com/envoy.extensions.filters.http.ai_protocol_manager.v3.AiProtocolManager
          {{with_llm}}    request_handling: {reserialize_body: DISABLE}
          {{with_llm}}    response_handling:
          {{with_llm}}      token_usage: {}
          {{with_mcp}}- name: envoy.filters.http.mcp
          {{with_mcp}}  typed_config:
          {{with_mcp}}    "@type": type.googleapis.com/envoy.extensions.filters.http.mcp.v3.Mcp
          {{with_mcp}}- name: envoy.filters.http.mcp_router
          {{with_mcp}}  typed_config:
          {{with_mcp}}    "@type": type.googleapis.com/envoy.extensions.filters.http.mcp_router.v3.McpRouter
          {{with_mcp}}    servers:
          {{with_mcp}}    - name: loadtest
          {{with_mcp}}      mcp_cluster: {cluster: live, path: /mcp/, timeout: 60s}
          {{without_mcp}}- name: envoy.filters.http.router
          {{without_mcp}}  typed_config:
          {{without_mcp}}    "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
          route_config:
            {{with_policies}}request_headers_to_add: [{header: {key: x-added, value: value}}]
            {{with_policies}}request_headers_to_remove: [user-agent]
            virtual_hosts:
            - name: all
              domains: ["*"]
              routes:
              {{with_llm}}- match: {path: /v1/messages}
              {{with_llm}}  route: {cluster: live}
              {{with_llm}}  request_headers_to_add:
              {{with_llm}}  - header: {key: x-api-key, value: {{provider_key}}}
              {{with_llm}}    append_action: OVERWRITE_IF_EXISTS_OR_ADD
              {{with_llm}}  typed_per_filter_config:
              {{with_llm}}    envoy.filters.http.ai_protocol_manager:
              {{with_llm}}      "@type": type.googleapis.com/envoy.extensions.filters.http.ai_protocol_manager.v3.AiProtocolManagerPerRoute
              {{with_llm}}      request: {llm_protocol: ANTHROPIC_MESSAGES}
              {{with_llm}}      response: {llm_protocol: ANTHROPIC_MESSAGES}
              - match: {prefix: /live/}
                route: {cluster: live, timeout: 0s}
              - match: {prefix: /loadtest.Echo/}
                route: {cluster: grpc, timeout: 0s}
              - match: {prefix: /}
                route: {cluster: plain}
  - name: h2c
    address: {socket_address: {address: {{h2c_host}}, port_value: {{h2c_port}}}}
    filter_chains:
    - filters: [*manager]
  - name: https
    address: {socket_address: {address: {{https_host}}, port_value: {{https_port}}}}
    filter_chains:
    - filters: [*manager]
      transport_socket:
        name: envoy.transport_sockets.tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
          common_tls_context:
            alpn_protocols: [h2, http/1.1]
            tls_certificates:
            - certificate_chain: {filename: {{certificate}}}
              private_key: {filename: {{key}}}
  - name: tcp
    address: {socket_address: {address: {{tcp_host}}, port_value: {{tcp_port}}}}
    filter_chains:
    - filters:
      - name: envoy.filters.network.tcp_proxy
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
          stat_prefix: tcp
          cluster: plain
  clusters:
  - name: grpc
    connect_timeout: 60s
    type: STATIC
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        explicit_http_config: {http2_protocol_options: {}}
    load_assignment:
      cluster_name: grpc
      endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: {{live_host}}, port_value: {{live_port}}}}}}]}]
  - name: plain
    connect_timeout: 60s
    type: STATIC
    load_assignment:
      cluster_name: plain
      endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: {{upstream_host}}, port_value: {{upstream_port}}}}}}]}]
  - name: live
    circuit_breakers: {thresholds: [{max_connections: 8192, max_requests: 8192}]}
    connect_timeout: 60s
    type: STATIC
    load_assignment:
      cluster_name: live
      endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: {{live_host}}, port_value: {{live_port}}}}}}]}]
