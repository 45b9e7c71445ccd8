# syntax=docker/dockerfile:1
# A node in a container: only the program and its libraries, no shell, not root. From the root of the repository:
#
#   docker build --file deploy/docker/Dockerfile --tag repl .
#   docker run --publish 127.0.0.1:7375:7375 --volume repl:/var/lib/repl repl --insecure
#
# docs/containers.md has the procedures. `make test-containers` runs the last stage with Podman, on a stand-in for the base image.
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --profile dist --locked && cp target/dist/repl /usr/local/bin/repl && mkdir /data

FROM gcr.io/distroless/cc-debian13:nonroot
LABEL org.opencontainers.image.title="repl" org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /usr/local/bin/repl /usr/local/bin/repl
COPY LICENSE THIRD-PARTY.txt /usr/share/doc/repl/
COPY --from=build --chown=65532:65532 --chmod=700 /data /var/lib/repl
USER 65532:65532
# It listens on all interfaces, with IPv4 and IPv6, so it requires tokens (REPL_TOKEN_KEY_FILE) or --insecure.
ENV REPL_DATA_DIR=/var/lib/repl REPL_LISTEN=[::]:7375 REPL_LOG_FORMAT=json
VOLUME /var/lib/repl
EXPOSE 7375 7376
# Uses the admin socket, which needs no token or certificate. It passes without a majority, so that orchestrators don't restart
# nodes that wait for the others. Load balancers should use /readyz.
HEALTHCHECK --interval=10s --timeout=5s --start-period=15m CMD ["/usr/local/bin/repl", "cluster", "status"]
ENTRYPOINT ["/usr/local/bin/repl"]
