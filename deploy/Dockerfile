# syntax=docker/dockerfile:1
# The service on a base without a shell, as a user without rights:
#   docker build --file deploy/Dockerfile --tag inboxd .
#   export DATABASE_URL=postgres://user:password@host/database
#   export INBOXD_ADMIN_TOKEN=$(openssl rand -hex 24)
#   docker run --env DATABASE_URL --env INBOXD_ADMIN_TOKEN --publish 127.0.0.1:8087:8087 inboxd
# The first start creates the inbox. Open http://127.0.0.1:8087 with any user name, and with the
# output of `echo $INBOXD_ADMIN_TOKEN` as the password. In the URL, localhost is the container.

# The version of rust-toolchain.toml, on the same Debian release as the next stage.
FROM rust:1.95.0-slim-trixie AS build
WORKDIR /build
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/build/target \
    cargo build --release --locked --bin inboxd && cp target/release/inboxd / && \
    deploy/licences /licences

FROM gcr.io/distroless/cc-debian13:nonroot
COPY --from=build /licences /usr/share/doc/inboxd
COPY --from=build /inboxd /usr/local/bin/inboxd
# For probes and metrics. Everything else, including the page, needs a token. For IPv6: [::]:8087
ENV INBOXD_HTTP__LISTEN=0.0.0.0:8087
EXPOSE 8087
ENTRYPOINT ["/usr/local/bin/inboxd"]
CMD ["serve", "--init"]
