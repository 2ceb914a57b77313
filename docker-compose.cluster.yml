# A cluster of three nodes with a load balancer, a test service and Prometheus. See docs/reference/cluster.md.
#   BUILT_FROM_COMMIT=$(git rev-parse HEAD) docker compose -f docker-compose.cluster.yml up -d --build --wait
#   docker compose -f docker-compose.cluster.yml exec troop cat /var/lib/troop/admin-token
#   docker compose -f docker-compose.cluster.yml up -d --scale troop=5 --no-recreate
#   docker compose -f docker-compose.cluster.yml --profile followers up -d --scale follower=10 --no-recreate
#   docker compose -f docker-compose.cluster.yml --profile grafana --profile redis up -d
#   TROOP_PROXY_WORKERS=actix-web docker compose -f docker-compose.cluster.yml up -d
name: troop

services:
  troop:
    image: troop
    build:
      context: .
      # The commit that `troop version` shows.
      args:
        BUILT_FROM_COMMIT: ${BUILT_FROM_COMMIT:-}
    command: ["/start.sh"]
    deploy:
      replicas: 3
    environment:
      <<: &proxy
        TROOP_PROXY_WORKERS: ${TROOP_PROXY_WORKERS:-builtin}
        # With the PROXY protocol, nodes know the addresses of clients.
        TROOP_PROXY_LISTEN: 0.0.0.0:8000 proxy_protocol, 0.0.0.0:8443 ssl http2 proxy_protocol
        TROOP_REAL_IP_HEADER: proxy_protocol
        TROOP_TRUSTED_IPS: 172.30.8.0/24
      TROOP_CLUSTER: "on"
      TROOP_CLUSTER_NAME: compose/${COMPOSE_PROJECT_NAME}
      # start.sh creates both.
      TROOP_PREFIX: /tmp/node
      TROOP_CLUSTER_SECRET: /var/lib/troop/secret
      # This name resolves to all running nodes, so the cluster can tell which ones are gone.
      TROOP_CLUSTER_SEEDS: troop:8005
      TROOP_CLUSTER_SEEDS_COMPLETE: "on"
      # The beginning of the addresses in the network `admin`.
      ADMIN_NETWORK: "172.30.8."
      # start.sh lets the nodes accept followers, and writes the token for them into this file.
      FOLLOWER_TOKEN_FILE: /home/kong/token
    networks: [admin, edge]
    volumes: ["nodes:/var/lib/troop", "follower-token:/home/kong", "./deploy/compose/start.sh:/start.sh:ro"]
    restart: unless-stopped
    # In-flight requests have 30 seconds to finish.
    stop_grace_period: 40s
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    tmpfs: [/tmp]
    healthcheck: &health
      test: ["CMD", "troop", "health"]
      interval: 5s
      timeout: 3s
      start_period: 15s
      retries: 3

  # More nodes for clients, which get their configuration from those above and don't join the cluster. See docs/how-to/followers.md.
  follower:
    profiles: [followers]
    image: troop
    pull_policy: never
    deploy:
      replicas: 2
    depends_on:
      troop: {condition: service_healthy}
    environment:
      <<: *proxy
      TROOP_CLUSTER_FOLLOW: troop:8005
      TROOP_CLUSTER_FOLLOWER_SECRET: /home/kong/token
      TROOP_PREFIX: /tmp/node
      TROOP_ADMIN_LISTEN: "off"
    networks: [admin, edge]
    volumes: ["follower-token:/home/kong:ro"]
    restart: unless-stopped
    stop_grace_period: 40s
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    # Without the second entry, each follower would leave a volume behind.
    tmpfs: [/tmp, /var/lib/troop]
    healthcheck: *health

  load-balancer:
    image: haproxy:3.2-alpine
    restart: unless-stopped
    networks: [admin]
    # The Admin API is only available from this machine, because it has no TLS.
    ports: ["8000:8000", "8443:8443", "127.0.0.1:8001:8001"]
    volumes: ["./deploy/compose/haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]

  # Test service that returns the request. Its URL for the gateway is http://whoami.
  whoami:
    image: traefik/whoami:v1.11
    restart: unless-stopped
    networks: [edge]

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    networks: [edge]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./deploy/compose/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./config/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:9090/-/ready"]
      interval: 10s
      timeout: 3s
      retries: 3

  grafana:
    profiles: [grafana]
    image: grafana/grafana:12.1.0
    restart: unless-stopped
    depends_on: [prometheus]
    networks: [edge]
    ports: ["127.0.0.1:3000:3000"]
    environment:
      # Read-only access without login.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
    volumes:
      - ./deploy/compose/grafana:/etc/grafana/provisioning:ro
      - ./config/grafana:/var/lib/grafana/dashboards:ro
      - grafana:/var/lib/grafana

  # For rate limits with policy=redis and redis.host=redis.
  redis:
    profiles: [redis]
    image: redis:8-alpine
    restart: unless-stopped
    command: ["redis-server", "--save", "", "--appendonly", "no"]
    networks: [edge]
    healthcheck:
      test: ["CMD", "redis-cli", "ping"]
      interval: 10s
      timeout: 3s
      retries: 3

networks:
  # The Admin API only listens in this network.
  admin:
    ipam:
      config:
        - subnet: 172.30.8.0/24
  edge: {}

volumes:
  nodes:
  follower-token:
  prometheus:
  grafana:
