# Routing, forwarded headers and TLS.

defaults:
  requests:
    get: {path: "/users/1?b=2&a=%20", headers: {Cookie: a=1, Authorization: Bearer token, X_Underscore: "1"}}
    post: {json: {name: Ada}}
    hop-by-hop: {headers: {Connection: X-Private, X-Private: "1", TE: trailers, Proxy-Authorization: Basic YTpi}}
    untrusted: {headers: {X-Forwarded-For: 203.0.113.9, X-Forwarded-Proto: https, X-Forwarded-Host: other.test, X-Real-IP: 203.0.113.9}}
    failure: {path: /status/500}

routing:
  kong.yml:
    services:
      - name: app
        url: http://<upstream>/v1
        routes:
          - {name: stripped, paths: [/users]}
          - {name: kept, paths: [/orders], strip_path: false, preserve_host: true, methods: [GET]}
          - {name: regex, paths: ['~/items/\d+$'], strip_path: false}
          - {name: wildcard, hosts: ["*.shop.test"]}
          - {name: secure, paths: [/secure], protocols: [https]}
      - {name: balanced, host: pool, routes: [{name: balanced, paths: [/balanced]}]}
      - {name: empty, host: empty, routes: [{name: empty, paths: [/empty]}]}
    upstreams:
      - {name: pool, targets: [{target: <upstream>}]}
      - {name: empty}
  requests:
    stripped: {path: /users/1}
    normalized: {path: /orders/../users//%31}
    kept: {path: /orders/1}
    other-method: {path: /orders/1, method: PUT}
    regex: {path: /items/7}
    wildcard: {headers: {Host: eu.shop.test}}
    needs-tls: {path: /secure}
    balanced: {path: /balanced}
    no-target: {path: /empty}
    no-route-as-html: {path: /other, headers: {Accept: text/html}}

behind-a-load-balancer:
  environment:
    KONG_TRUSTED_IPS: 127.0.0.0/8,10.0.0.0/8
    KONG_REAL_IP_HEADER: X-Forwarded-For
    KONG_REAL_IP_RECURSIVE: "on"
    KONG_HEADERS: "off"
    KONG_PORT_MAPS: "80:9460"
  kong.yml:
    plugins: [{name: ip-restriction, config: {allow: [203.0.113.0/24]}}]
  requests:
    allowed: {headers: {X-Forwarded-For: "203.0.113.9, 10.0.0.1", X-Forwarded-Proto: https, X-Forwarded-Prefix: /api}}
    denied: {headers: {X-Forwarded-For: "203.0.113.9, 198.51.100.1"}}

admin-api:
  embedded: true
  requests:
    service: {to: admin, path: /services, json: {name: app, url: http://<upstream>}}
    route: {to: admin, path: /services/app/routes, json: {name: all, paths: [/app]}}
    open: {path: /app}
    plugin: {to: admin, path: /routes/all/plugins, json: {name: key-auth}}
    closed: {path: /app}

certificates:
  kong.yml:
    certificates: [{cert: <site.crt>, key: <site.key>, snis: [{name: site.test}]}]
    services:
      - name: app
        url: http://<upstream>
        routes: [{name: all, paths: [/], protocols: [https], https_redirect_status_code: 308}]
  requests:
    known-name: {to: tls}
    other-name: {to: tls, server_name: other.test, headers: {Host: other.test}}
    redirected: {path: "/a?b=c"}

upstream-tls:
  kong.yml:
    ca_certificates: [{id: &ca 2f1c4b0e-7a3d-5c59-9d6e-0b8a5f3e1c27, cert: <ca.crt>}]
    certificates: [{id: &client 7b0d2c1a-3e4f-5a6b-8c7d-9e0f1a2b3c4d, cert: <client.crt>, key: <client.key>}]
    services:
      - {name: unverified, url: https://<tls upstream>, routes: [{name: unverified, paths: [/unverified]}]}
      - {name: unknown, url: https://<tls upstream>, tls_verify: true, routes: [{name: unknown, paths: [/unknown]}]}
      - name: mutual
        url: https://<tls upstream>
        tls_verify: true
        ca_certificates: [*ca]
        client_certificate: *client
        routes: [{name: mutual, paths: [/mutual]}]
  requests:
    unverified: {path: /unverified}
    unknown-ca: {path: /unknown}
    mutual: {path: /mutual}
