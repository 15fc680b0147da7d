# jraft-kv, the counter example and jraft-admin. Build from the repository root:
#   docker build -f docs/deploy/Dockerfile -t jraft .
FROM rust:1.95-bookworm AS build
WORKDIR /jraft
COPY . .
RUN cargo build --release --locked --bins -p jraft-example -p jraft-kv -p jraft-admin \
    --features jraft-example/tls,jraft-example/on-disk

FROM debian:bookworm-slim
COPY --from=build /jraft/target/release/counter-server /jraft/target/release/counter-client \
    /jraft/target/release/jraft-kv /jraft/target/release/jraft-admin /usr/local/bin/
RUN install -d -o 10001 -g 10001 /data
USER 10001
CMD ["jraft-kv", "--help"]
