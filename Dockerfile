# Builds the servers' packages on any machine that has Docker:
#
#   docker build --output target/package .                                  for x86-64 servers
#   docker build --build-arg ARCH=arm64 --output target/package-arm64 .     for arm64 servers
#
# The base can be any image of Debian 13, with or without Rust.
ARG BASE=debian:13

# The compilers run on the machine's own processor, whatever the servers have.
FROM --platform=$BUILDPLATFORM $BASE AS build
ARG RUST=1.95.0
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make
# Where rustup cannot download, Debian's compiler replaces it.
RUN cargo --version 2>/dev/null \
    || { apt-get install --yes --no-install-recommends rustup && rustup set profile minimal && rustup default "$RUST"; } \
    || apt-get install --yes --no-install-recommends rustc-web cargo-web rust-web-src

ARG ARCH=amd64
WORKDIR /overlay
COPY Cargo.toml .
COPY scripts scripts
RUN scripts/setup package
COPY . .
# The gigabytes in target stay out of Docker's cache.
RUN make package && mv target/package* /package && rm -r target

FROM scratch
COPY --from=build /package /
