_format_version: "3.0"
services:
  - name: orders
    url: http://localhost:9000
    routes:
      - name: orders
        paths: [/orders]
    plugins:
      - name: key-auth
      # All instances of the application that form a cluster share this limit.
      - name: rate-limiting
        config:
          hour: 5
          policy: cluster
consumers:
  - username: alice
    keyauth_credentials:
      - key: alice-key
