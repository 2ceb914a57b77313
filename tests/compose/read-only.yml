# What the Compose file of Kong's docker-kong expects of an image: the user `kong`, a read-only root, a prefix in memory,
# a password in a file, and `kong health`.
services:
  kong:
    image: ${IMAGE}
    user: kong
    read_only: true
    security_opt: [no-new-privileges]
    environment:
      KONG_DATABASE: "off"
      KONG_DECLARATIVE_CONFIG: /opt/kong/kong.yaml
      KONG_PG_PASSWORD_FILE: /run/secrets/password
      KONG_PREFIX: /var/run/kong
    secrets: [password]
    volumes: ["prefix:/var/run/kong", "./kong.yaml:/opt/kong/kong.yaml"]
    tmpfs: [/tmp]
    ports: ["127.0.0.1::8000"]
    healthcheck: { test: [CMD, kong, health], interval: 1s, retries: 30 }

secrets:
  password: { file: ./password }

volumes:
  prefix: { driver_opts: { type: tmpfs, device: tmpfs } }
