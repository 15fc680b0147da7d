# jraft-kv, the counter example and jraft-admin. Build from the repository root:
#   docker build -f docs/deploy/Dockerfile -t jraft .
FROM rust:1.100-bookworm AS build
WORKDIR /jraft
COPY . .
RUN cargo build --profile deploy --locked -p jraft-example -p jraft-kv -p jraft-admin \
    --bin counter-server --bin counter-client --bin jraft-kv --bin jraft-admin \
    --features jraft-example/on-disk

FROM debian:bookworm-slim
# For the HTTPS of S3.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /jraft/target/deploy/counter-server /jraft/target/deploy/counter-client \
    /jraft/target/deploy/jraft-kv /jraft/target/deploy/jraft-admin /usr/local/bin/
# A new Docker volume gets the owner of its mount point.
RUN install -d -o 10001 -g 10001 /data /secret /monitor
USER 10001
CMD ["jraft-kv", "--help"]
