# One node in the place of Temporal's auto-setup, its database, Elasticsearch and its UI (docs/guides/moving.md):
#
#     cargo xtask release binary --target linux
#     docker compose -f deploy/docker-compose.single.yml up --build
#
# Other services reach it at temporal:7233. The ports have no authentication, so they are published on loopback only.

services:
  temporal:
    image: everspan
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    restart: unless-stopped
    stop_grace_period: 60s
    environment:
      EVERSPAN_AUTH_ALLOW_ANONYMOUS: "true"
      DEFAULT_NAMESPACE: default
      DEFAULT_NAMESPACE_RETENTION: 72h
    ports: ["127.0.0.1:7233:7233", "127.0.0.1:8080:7243"]
    volumes: ["everspan:/var/lib/everspan"]

volumes:
  everspan:
