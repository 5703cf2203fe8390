# The image of kvnode: one static program and nothing else.
#
#   docker build -t kvnode .                      compiles in a container
#   docker build -t kvnode --build-arg PROFILE=dist .
#                                                 the same, fully optimised like a release; it takes several times as long
#   cargo xtask image                             compiles outside, and builds the stage `prebuilt`, which copies
#                                                 ./kvnode, or the static program that --build-arg BINARY=PATH names
#
# The classic builder runs every stage above the target, so the stages that need no base image come first.

# The compiler's image; override it if this one is unavailable.
ARG RUST=rust:1.100-bookworm

# An empty directory. Without a shell, only COPY can give it an owner.
FROM scratch AS empty
WORKDIR /data
# Buildah keeps the directory only if a later step creates a layer. Each context has one of these files.
COPY LICENS[E] kvnod[e] /

# What both images have in common. No shell, no libc, no user database: the user is a number.
FROM scratch AS base
LABEL org.opencontainers.image.title="kvnode" \
      org.opencontainers.image.description="A peer-to-peer, strongly consistent key-value store" \
      org.opencontainers.image.licenses="Apache-2.0"
# Without LISTEN_ADDRESS the node takes the address that leads to its first join address, or to the network.
# Clients are served on every interface, since a mapped port may arrive on another one than the overlay's, and over IPv4 and
# IPv6.
# Flags, regular variables and the configuration file take precedence over these defaults.
ENV KVNODE_DEFAULT_LISTEN=auto \
    KVNODE_DEFAULT_HTTP_LISTEN=[::]:8000 \
    KVNODE_DEFAULT_DATA_DIR=/data
# The node stores its data here only if a volume is mounted. A new named volume inherits the owner of its mount point.
COPY --from=empty --chown=65532:65532 /data /data
# Without a volume, it remembers its ring's members here, which survives a restart of the container.
COPY --from=empty --chown=65532:65532 /data /state
ENV XDG_STATE_HOME=/state
USER 65532:65532
EXPOSE 8000 14195
STOPSIGNAL SIGTERM
# Swarm kills unhealthy containers, and loading or receiving gigabytes takes minutes. The first success ends the start period.
# From then on the check fails only for a process that has been stuck for a minute, and never for a lost quorum.
HEALTHCHECK --interval=5s --timeout=3s --start-period=1h --retries=3 CMD ["/kvnode", "healthcheck", "--or-awaiting-names"]
ENTRYPOINT ["/kvnode"]

FROM base AS prebuilt
# The classic builder runs this stage also on its way to the last one, when no program is there. What may be missing is
# a pattern, and the licence is there to be copied. A program that is named must be there, and its file's name be kvnode.
ARG BINARY=kvnod[e]
COPY LICENS[E] THIRD-PARTY-NOTICE[S] ${BINARY} /

# The workspace without its code: the manifests, and an empty file for each target. An edit of the code leaves it unchanged.
FROM ${RUST} AS skeleton
WORKDIR /src
COPY . .
RUN mkdir /skeleton \
 && find . \( -name Cargo.toml -o -name Cargo.lock -o -name lib.rs -o -name main.rs -o -path './benches/benches/*' \) -type f \
      -exec cp --parents --target-directory /skeleton {} + \
 && echo '#![allow(warnings)] fn main() {}' >/empty.rs \
 && find /skeleton -name '*.rs' -exec cp /empty.rs {} ';'

# The dependencies get a layer of their own, because the classic builder has no cache mounts.
FROM ${RUST} AS build
WORKDIR /src
ARG PROFILE=image
# With --target the flags reach the program but not the procedural macros, which cannot be static.
ENV BUILD="env RUSTFLAGS=-Ctarget-feature=+crt-static cargo build --profile $PROFILE --locked -p kvnode --target host-tuple"
COPY --from=skeleton /skeleton .
RUN if [ "$PROFILE" = dist ]; then command -v llvm-profdata || rustup component add llvm-tools; else $BUILD; fi
COPY . .
# The commit that `kvnode version` prints: --build-arg KVNODE_BUILD_COMMIT=$(git rev-parse --short=8 HEAD)
ARG KVNODE_BUILD_COMMIT
# Cargo compares modification times, and the sources may be older than the build of the empty files.
RUN find . -path ./target -prune -o -name '*.rs' -exec touch {} + \
 && if [ "$PROFILE" = dist ]; then cargo xtask dist && cp target/shipped/kvnode /kvnode; \
    else $BUILD && strip -o /kvnode "target/$(rustc --print host-tuple)/$PROFILE/kvnode"; fi

FROM base AS kvnode
COPY --from=build /kvnode /src/LICENSE /src/THIRD-PARTY-NOTICES /
