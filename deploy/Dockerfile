# The server, and nothing else: about 100 MB, without a shell, not as root.
#
#     docker build -f deploy/Dockerfile -t everspan .
#     docker run -p 7233:7233 -p 7243:7243 -v everspan:/var/lib/everspan everspan

FROM rust:1.95-bookworm AS build
WORKDIR /src
RUN rustup component add llvm-tools
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo xtask train \
    && install -D --mode=755 target/trained/everspan /out/usr/local/bin/everspan \
    && strip --strip-debug /out/usr/local/bin/everspan \
    && install -d --mode=700 /out/var/lib/everspan \
    && install -D --mode=644 deploy/container.toml /out/etc/everspan/everspan.toml

FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build --chown=nonroot:nonroot /out/ /
ENV EVERSPAN_LOG_FORMAT=json
USER 65532:65532
VOLUME /var/lib/everspan
EXPOSE 7233 7243 7253
STOPSIGNAL SIGTERM
# The check takes the port and TLS from the server's settings, and needs no credentials.
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s --retries=6 \
    CMD ["/usr/local/bin/everspan", "server", "--config", "/etc/everspan/everspan.toml", "--check-health"]
ENTRYPOINT ["/usr/local/bin/everspan"]
CMD ["server", "--config", "/etc/everspan/everspan.toml", "--auto-setup", "/etc/temporal"]
