# Authentication, and what upstreams learn about the client.

keys-and-groups:
  kong.yml:
    plugins: [{name: key-auth}, {name: acl, config: {allow: [staff]}}]
    consumers:
      - {username: app, custom_id: "7", keyauth_credentials: [{key: staff-key}], acls: [{group: staff}]}
      - {username: guest, keyauth_credentials: [{key: guest-key}]}
  requests:
    header: {headers: {apikey: staff-key, X-Consumer-Username: admin}}
    query: {path: "/?apikey=staff-key"}
    no-key: {}
    wrong-key: {headers: {apikey: wrong}}
    other-group: {headers: {apikey: guest-key}}

password-or-anonymous:
  kong.yml:
    plugins: [{name: basic-auth, config: {hide_credentials: true, anonymous: guest}}]
    consumers:
      - {username: app, basicauth_credentials: [{username: app, password: password}]}
      - {username: guest}
  requests:
    password: {headers: {Authorization: Basic YXBwOnBhc3N3b3Jk}}
    wrong-password: {headers: {Authorization: Basic YXBwOndyb25n}}
    anonymous: {}

jwt:
  kong.yml:
    plugins: [{name: jwt}]
    consumers: [{username: app, jwt_secrets: [{key: app, secret: secret}]}]
  requests:
    valid: {headers: {Authorization: Bearer eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJhcHAifQ.SI3Xduxu6zAKlfOuhSepB1h7-OiisJFsCpn-cV2BoC0}}
    wrong-signature: {headers: {Authorization: Bearer eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJhcHAifQ.c2lnbmF0dXJl}}
    no-token: {}

client-certificate:
  kong.yml:
    ca_certificates: [{id: &ca 2f1c4b0e-7a3d-5c59-9d6e-0b8a5f3e1c27, cert: <ca.crt>}]
    plugins: [{name: mtls-auth, config: {ca_certificates: [*ca], revocation_check_mode: SKIP}}]
    consumers: [{username: client.test}]
  requests:
    known: {to: tls, certificate: client}
    no-consumer: {to: tls, certificate: site}
    no-certificate: {to: tls}
