# Builds the servers' packages, and overlayctl for Linux, on any machine that has Docker:
#
#   docker build --output target/package .                                  for x86-64 servers
#   docker build --build-arg ARCH=arm64 --output target/package-arm64 .     for arm64 servers
#
# The base can be any image of Debian 13, with or without Rust.
ARG BASE=debian:13

# The compilers run on the machine's own processor, whatever the servers have.
FROM --platform=$BUILDPLATFORM $BASE AS build
ARG RUST=1.95.0
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make rsync
# Where rustup cannot download, Debian's compiler replaces it.
RUN cargo --version 2>/dev/null \
    || { apt-get install --yes --no-install-recommends rustup && rustup set profile minimal && rustup default "$RUST"; } \
    || apt-get install --yes --no-install-recommends rustc-web cargo-web rust-web-src

ARG ARCH=amd64
# The tools depend only on these files, so a new version in Cargo.toml does not build them again.
WORKDIR /tools
COPY scripts/programs scripts/setup scripts/
COPY scripts/setup.d scripts/setup.d
RUN touch Cargo.toml && scripts/setup package

# Docker keeps /overlay for the next build. Cargo compares the times of files, so rsync writes only those whose content has changed.
WORKDIR /overlay
RUN --mount=type=bind,target=/sources --mount=type=cache,id=overlay,target=/overlay,sharing=locked \
    rsync --recursive --links --perms --checksum --delete --exclude /target /sources/ . \
    && rm -rf target/package* && make package && mv target/package* /package

FROM scratch
COPY --from=build /package /
