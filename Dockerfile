# Build it with: docker build --build-arg BUILT_FROM_COMMIT="$(git rev-parse HEAD)" -t troop .
# Runs as user 10001 and stores its data in /var/lib/troop. Configure it with TROOP_* or KONG_* variables.
# It can take the place of the images `kong` and `kong/kong`.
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
    # Dockerfiles for Kong's image install plugins with LuaRocks, which fetches most of them with Git.
    && apt-get install -y --no-install-recommends ca-certificates curl git lua-penlight lua5.1 luarocks redis-tools \
    && rm -rf /var/lib/apt/lists/*
COPY config/troop.conf /etc/kong/kong.conf.default
# Where libraries for Lua plugins come from: GitHub, a mirror of it, or `none` to leave them out.
ARG ROCK_SOURCE=https://github.com
RUN --mount=source=deploy/image/rocks.sh,target=/tmp/rocks.sh sh /tmp/rocks.sh "$ROCK_SOURCE"
RUN --mount=source=deploy/image/install.sh,target=/tmp/install.sh sh /tmp/install.sh
# These are two files and not a link, because users replace one with a script that calls the other.
COPY --chmod=755 deploy/image/entrypoint.sh /docker-entrypoint.sh
COPY --chmod=755 deploy/image/entrypoint.sh /entrypoint.sh
COPY --from=build /troop/target/release/troop /usr/local/bin/troop
# Only defaults. TROOP_* variables here would hide your KONG_* ones.
COPY deploy/troop.conf /usr/share/troop/defaults.conf
# Makes /var/lib/troop the default data directory.
ENV XDG_DATA_HOME=/var/lib
USER 10001:10001
VOLUME /var/lib/troop
# Proxy, proxy with TLS, Admin API, Admin API with TLS, console, cluster, status API.
EXPOSE 8000 8443 8001 8444 8002 8005 8100
# In-flight requests have 30 seconds to finish.
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=3s --start-period=15s --retries=3 CMD ["troop", "health"]
ENTRYPOINT ["/docker-entrypoint.sh"]
CMD ["troop", "start"]
