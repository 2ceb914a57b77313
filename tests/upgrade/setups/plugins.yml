# Transformers, caching, limits and CORS.

transformers:
  kong.yml:
    plugins:
      - name: request-transformer
        config:
          remove: {headers: [Cookie], querystring: [debug]}
          rename: {headers: ["X-Old:X-New"]}
          add: {headers: ["X-Tenant:$(query_params.tenant)"], querystring: ["version:2"], body: ["source:gateway"]}
      - name: response-transformer
        config:
          remove: {headers: [X-Powered-By], json: [internal]}
          add: {headers: ["Cache-Control:no-store"], json: ["served_by:gateway"]}
      - {name: correlation-id, config: {generator: uuid, echo_downstream: true}}
  requests:
    get: {path: "/?tenant=a&debug=1", headers: {Cookie: a=1, X-Old: "1"}}
    post: {path: "/?tenant=b", json: {name: Ada}}

lua:
  kong.yml:
    plugins:
      - name: pre-function
        config:
          access:
            - |
              if kong.request.get_query_arg("closed") then
                return kong.response.exit(403, { message = "closed" })
              end
              kong.service.request.set_header("X-Path", kong.request.get_path())
          header_filter: ['kong.response.set_header("X-Source", kong.response.get_source())']
  requests:
    passed: {path: /a}
    rejected: {path: "/a?closed=1"}

cache:
  kong.yml:
    plugins: [{name: proxy-cache, config: {strategy: memory, cache_ttl: 3600}}]
  requests:
    miss: {path: /a}
    hit: {path: /a}
    other-query: {path: "/a?page=2"}
    with-credentials: {path: /a, headers: {Authorization: Bearer token}}
    post: {path: /a, body: text}
    failure: {path: /status/500}

limits:
  kong.yml:
    plugins:
      - {name: key-auth}
      - {name: rate-limiting, config: {year: 1, policy: local}}
      - {name: rate-limiting, consumer: partner, config: {year: 100, policy: local}}
      - {name: request-size-limiting, config: {allowed_payload_size: 1, size_unit: kilobytes}}
    consumers:
      - {username: app, keyauth_credentials: [{key: app}]}
      - {username: partner, keyauth_credentials: [{key: partner}]}
  requests:
    allowed: {headers: {apikey: app}}
    exceeded: {headers: {apikey: app}}
    own-limit: {headers: {apikey: partner}}
    too-large: {headers: {apikey: partner}, body_size: 2000}

cors:
  kong.yml:
    plugins:
      - name: cors
        config: {origins: ["https://app.test"], credentials: true, headers: [Authorization], exposed_headers: [ETag], max_age: 600}
  requests:
    preflight: {method: OPTIONS, headers: {Origin: "https://app.test", Access-Control-Request-Method: PUT}}
    allowed: {headers: {Origin: "https://app.test"}}
    other-origin: {headers: {Origin: "https://other.test"}}

maintenance:
  kong.yml:
    services:
      - name: app
        url: http://<upstream>
        routes:
          - {name: closed, paths: [/closed], plugins: [{name: request-termination, config: {status_code: 503, message: Back soon}}]}
          - {name: moved, paths: [/moved], plugins: [{name: redirect, config: {location: "https://new.test/", keep_incoming_path: true}}]}
  requests:
    closed: {path: /closed}
    moved: {path: "/moved/a?b=c"}
