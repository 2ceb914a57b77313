# Build it with: docker build --build-arg BUILT_FROM_COMMIT="$(git rev-parse HEAD)" -t troop .
# Runs as user 10001 and stores its data in /var/lib/troop. Configure it with TROOP_* or KONG_* variables.
FROM rust:1.95-slim-bookworm AS build
WORKDIR /troop
RUN apt-get update \
    && apt-get install -y --no-install-recommends make \
    && rm -rf /var/lib/apt/lists/*
COPY . .
# The commit that `troop version` shows. Git can't tell, as .git isn't copied.
ARG BUILT_FROM_COMMIT
RUN --mount=type=cache,target=/usr/local/cargo/registry cargo build --release --locked --bin troop

FROM debian:12-slim
RUN apt-get update \
    # curl and redis-cli help to find out why a service can't be reached. Lua plugins for Kong expect Penlight.
    && apt-get install -y --no-install-recommends ca-certificates curl lua-penlight redis-tools \
    && rm -rf /var/lib/apt/lists/* \
    # `kong` is another name of the same user, for `user: kong` in existing Compose files.
    && for name in troop kong; do \
        groupadd --system --non-unique --gid 10001 $name \
        && useradd --system --non-unique --uid 10001 --gid $name --home-dir /home/kong --shell /usr/sbin/nologin $name \
        || exit 1; \
    done \
    && install -d -m 700 -o troop -g troop /var/lib/troop \
    # Scripts for Kong's image write files there.
    && install -d -o troop -g troop /home/kong /usr/local/kong
COPY --from=build /troop/target/release/troop /usr/local/bin/troop
# For commands such as `kong migrations bootstrap` in existing Compose files.
RUN ln -s troop /usr/local/bin/kong
# For scripts that end with `/docker-entrypoint.sh kong docker-start`. Troop itself reads variables such as KONG_*_FILE.
RUN printf '#!/bin/sh\nexec "$@"\n' > /docker-entrypoint.sh && chmod 755 /docker-entrypoint.sh
# Only defaults. TROOP_* variables here would hide your KONG_* ones.
COPY deploy/troop.conf /usr/share/troop/defaults.conf
# Makes /var/lib/troop the default data directory.
ENV XDG_DATA_HOME=/var/lib
# In containers, `kong start` stays in the foreground.
ENV KONG_NGINX_DAEMON=off
USER 10001:10001
WORKDIR /var/lib/troop
VOLUME /var/lib/troop
# Proxy, proxy with TLS, Admin API, console, cluster, status API.
EXPOSE 8000 8443 8001 8002 8005 8100
# In-flight requests have 30 seconds to finish.
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=3s --start-period=15s --retries=3 CMD ["troop", "health"]
CMD ["troop", "start"]
