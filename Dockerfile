# The image of a node: the program with RDMA, its libraries, and no shell. See docs/containers.md.
#
#   docker build -t nearstate .                              builds the program from these sources
#   docker build -t nearstate --build-arg FILES=prebuilt .   takes the files in target/image.tar
ARG FILES=source

FROM rust:1.100-bookworm AS build
RUN apt-get update \
 && apt-get install -y --no-install-recommends cmake libclang-dev libcap2-bin ibverbs-providers
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/cache \
    CARGO_TARGET_DIR=/cache packaging/build-image-program \
 && packaging/image-files /cache/image/nearstate /image

FROM scratch AS source
COPY --from=build /image/ /

# An archive keeps the owners and capabilities of its files.
FROM scratch AS prebuilt
ADD target/image.tar /

FROM ${FILES} AS files

FROM scratch AS image
COPY --from=files / /
LABEL org.opencontainers.image.title="Nearstate" \
      org.opencontainers.image.source="https://github.com/nearstate/nearstate" \
      org.opencontainers.image.licenses="Apache-2.0 OR MIT"
USER 65532:65532
ENV PATH=/usr/bin STATE_DIRECTORY=/var/lib/nearstate
ENTRYPOINT ["nearstate"]
CMD ["node", "--config", "/etc/nearstate/node.toml"]
