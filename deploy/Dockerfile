# The server, and nothing else: without a shell, not as root. It copies a finished binary, and runs nothing, so any
# machine builds it for both processors.
#
#     cargo xtask release binary --target linux
#     docker build -f deploy/Dockerfile -t everspan .
#     docker run -e EVERSPAN_AUTH_ALLOW_ANONYMOUS=true \
#         -p 127.0.0.1:7233:7233 -p 127.0.0.1:7243:7243 -v everspan:/var/lib/everspan everspan

# Any image with glibc, root certificates and an empty /tmp.
ARG BASE=gcr.io/distroless/cc-debian12:nonroot
FROM $BASE AS base

FROM $BASE
ARG TARGETARCH
# This creates the one directory that the server's user owns.
COPY --from=base --chown=65532:65532 /tmp /var/lib/everspan
# The checkout's file may be private. Docker gives the new directory the same mode.
COPY --chmod=755 deploy/container.toml /etc/everspan/everspan.toml
# If these are missing, run: cargo xtask release binary --target linux
COPY target/package/bin/linux-$TARGETARCH/LICENSE* /usr/share/doc/everspan/
COPY target/package/bin/linux-$TARGETARCH/everspan /usr/local/bin/everspan
ENV EVERSPAN_LOG_FORMAT=json EVERSPAN_DEV_CONFIG=/etc/everspan/everspan.toml
USER 65532:65532
VOLUME /var/lib/everspan
EXPOSE 7233 7243 7253
STOPSIGNAL SIGTERM
# The check takes the port and TLS from the server's settings, and needs no credentials.
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s --retries=6 \
    CMD ["/usr/local/bin/everspan", "server", "--config", "/etc/everspan/everspan.toml", "--check-health"]
ENTRYPOINT ["/usr/local/bin/everspan"]
CMD ["server", "--config", "/etc/everspan/everspan.toml", "--auto-setup", "/etc/temporal"]
