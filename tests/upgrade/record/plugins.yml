# A configuration for each plugin. All addresses are on loopback, and nothing listens on port 9.
acl: {allow: [staff]}
acme: {account_email: admin@example.com, api_uri: "https://127.0.0.1:9/", domains: [acme.test]}
ai-mcp-proxy: {mode: passthrough-listener}
ai-prompt-decorator: {prompts: {prepend: [{role: system, content: Be brief.}]}}
ai-prompt-guard: {deny_patterns: [secret]}
ai-prompt-template: {templates: [{name: summary, template: '{"prompt": "{{text}}"}'}]}
ai-proxy: &llm
  route_type: llm/v1/chat
  auth: {header_name: Authorization, header_value: Bearer key}
  model: {provider: openai, name: model, options: {upstream_url: "http://127.0.0.1:9/"}}
ai-proxy-advanced: {targets: [*llm]}
ai-rate-limiting-advanced: {policies: [{limits: [{limit: 1000, window_size: 60}]}]}
ai-request-transformer: {prompt: Shorten this., llm: *llm}
ai-response-transformer: {prompt: Shorten this., llm: *llm}
aws-lambda: {function_name: f, aws_region: eu-central-1, aws_key: key, aws_secret: secret, host: 127.0.0.1, port: 9}
azure-functions: {appname: "127", hostdomain: "0.0.1:9", functionname: f}
basic-auth: {}
bot-detection: {deny: [crawler]}
canary: {percentage: 0, upstream_host: 127.0.0.1, upstream_port: 9}
circuit-breaker: {}
concurrency-limiting: {limit: 100}
correlation-id: {echo_downstream: true}
cors: {origins: ["*"]}
cors-filter: {origins: ["https://*.example.com"]}
csrf: {key: a-key-that-is-only-for-these-fixtures}
datadog: &closed {host: 127.0.0.1, port: 9}
degraphql: {}
exit-transformer: {functions: ["return function(status, body, headers) return status, body, headers end"]}
ext-proc: {processors: [{service: shared}]}
file-log: {path: /dev/null}
forward-auth: {url: "http://127.0.0.1:9/"}
forward-proxy: {http_proxy_host: 127.0.0.1, http_proxy_port: 9}
graphql-proxy-cache-advanced: {strategy: memory}
graphql-rate-limiting-advanced: {limit: [1000], window_size: [60], sync_rate: -1}
grpc-gateway: {}
grpc-web: {}
header-cert-auth:
  certificate_header_name: X-Certificate
  certificate_header_format: url_encoded
  ca_certificates: &authorities [2f1c4b0e-7a3d-4c59-9d6e-0b8a5f3e1c27]
hmac-auth: {}
http-log: {http_endpoint: "http://127.0.0.1:9/", queue: &once {max_retry_time: 0}}
injection-protection: {custom_injections: [{name: template, regex: jndi}]}
ip-restriction: {deny: [127.0.0.0/8]}
jq: {response_jq_program: .}
json-threat-protection: {}
jwt: {}
key-auth: {}
key-auth-enc: {}
ldap-auth: &ldap {ldap_host: 127.0.0.1, ldap_port: 9, base_dn: dc=test, attribute: uid}
ldap-auth-advanced: *ldap
loggly: {host: 127.0.0.1, port: 9, key: key}
mocking:
  api_specification: '{"openapi": "3.0.0", "paths": {"/mocking": {"get": {"responses": {"204": {}}}}}}'
mtls-auth: {ca_certificates: *authorities}
oas-validation:
  api_spec: '{"openapi": "3.1.0", "paths": {"/oas-validation": {"get": {}}}}'
oauth2: {enable_client_credentials: true, global_credentials: true}
ai-mcp-oauth2: {resource: "http://127.0.0.1:9/mcp", authorization_servers: ["http://127.0.0.1:9/"]}
oauth2-introspection: {introspection_url: "http://127.0.0.1:9/", authorization_value: Basic a2V5}
opa: {opa_host: 127.0.0.1, opa_port: 9, opa_path: /v1/data/allow}
openid-connect: {issuer: "http://127.0.0.1:9/", auth_methods: [bearer]}
opentelemetry: {traces_endpoint: "http://127.0.0.1:9/", queue: *once}
post-function: {access: [kong.response.exit(202)]}
pre-function: {access: [kong.response.exit(201)]}
prometheus: {status_code_metrics: true, latency_metrics: true, bandwidth_metrics: true, upstream_health_metrics: true}
proxy-cache: {strategy: memory}
proxy-cache-advanced: {strategy: memory}
rate-limiting: {hour: 1000, policy: cluster}
rate-limiting-advanced: {limit: [1000], window_size: [60]}
redirect: {location: "http://127.0.0.1:9/"}
request-callout: {callouts: [{name: first, request: {url: "http://127.0.0.1:9/", error: {on_error: continue}}}]}
request-deadline: {request_timeout: 30000}
request-mirror: {mirrors: [{service: shared, percentage: 0}]}
request-size-limiting: {allowed_payload_size: 1}
request-termination: {status_code: 418}
request-transformer: &add {add: {headers: ["X-Added:yes"]}}
request-transformer-advanced: *add
request-validator: {body_schema: '[{"query": {"type": "string", "required": true}}]'}
response-ratelimiting: {limits: {video: {hour: 1000}}}
response-transformer: *add
response-transformer-advanced: *add
retry-budget: {}
route-by-header: {rules: [{upstream_name: pool, condition: {X-Region: east}}]}
route-filters: {filters: [{request_headers: {remove: [Cookie]}}]}
route-transformer-advanced: {path: /other}
service-protection: {limit: [1000], window_size: [60]}
session: {secret: a-secret-that-is-only-for-these-fixtures}
standard-webhooks: {secret_v1: c2VjcmV0}
statsd: *closed
# no request is this severe, so nothing is sent
syslog: {log_level: emerg}
tcp-log: *closed
tls-handshake-modifier: {}
tls-metadata-headers: {}
udp-log: *closed
upstream-jwt: {mode: jwks, key_set: set}
upstream-oauth: {oauth: {token_endpoint: "http://127.0.0.1:9/", client_id: app, client_secret: secret}}
upstream-timeout: {read_timeout: 30000}
user-login: {resource: "http://127.0.0.1:9/mcp", secrets: [a-secret-of-more-than-thirty-two-bytes]}
usage: {}
usage-page: {}
xml-threat-protection: {}
zipkin: {http_endpoint: "http://127.0.0.1:9/", sample_ratio: 0}
