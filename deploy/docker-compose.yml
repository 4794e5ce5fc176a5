# Three nodes, each with a volume of its own:
#
#     cargo xtask release binary --target linux
#     docker compose -f deploy/docker-compose.yml up --build
#
# Clients and `everspan cluster` reach any of them: gRPC on 7233, 7234 and 7235, HTTP on 7243 to 7245,
# all on this machine's loopback address, since this file sets up no authentication.

x-node: &node
  image: everspan
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  restart: always
  # Longer than cluster.stop_wait_ms_max, node.shutdown_timeout_ms and the last checkpoint together.
  stop_grace_period: 90s
  healthcheck:
    # Unlike the image's own check, this one fails without a majority of the nodes, or when no shard has a leader.
    test: ["CMD", "/usr/local/bin/everspan", "server", "--config", "/etc/everspan/everspan.toml", "--check-health", "--quorum"]
    interval: 10s
    timeout: 20s
    start_period: 30s
    retries: 3
  ulimits:
    nofile: 65536
  read_only: true
  # The database may write temporary files.
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  node-1:
    <<: *node
    environment:
      EVERSPAN_AUTH_ALLOW_ANONYMOUS: "true"
      EVERSPAN_CLUSTER_NODE_ID: "1"
      EVERSPAN_CLUSTER_NODES: "1=node-1:7253,2=node-2:7253,3=node-3:7253"
    ports: ["127.0.0.1:7233:7233", "127.0.0.1:7243:7243"]
    volumes: ["node-1:/var/lib/everspan"]
  node-2:
    <<: *node
    environment:
      EVERSPAN_AUTH_ALLOW_ANONYMOUS: "true"
      EVERSPAN_CLUSTER_NODE_ID: "2"
      EVERSPAN_CLUSTER_NODES: "1=node-1:7253,2=node-2:7253,3=node-3:7253"
    ports: ["127.0.0.1:7234:7233", "127.0.0.1:7244:7243"]
    volumes: ["node-2:/var/lib/everspan"]
  node-3:
    <<: *node
    environment:
      EVERSPAN_AUTH_ALLOW_ANONYMOUS: "true"
      EVERSPAN_CLUSTER_NODE_ID: "3"
      EVERSPAN_CLUSTER_NODES: "1=node-1:7253,2=node-2:7253,3=node-3:7253"
    ports: ["127.0.0.1:7235:7233", "127.0.0.1:7245:7243"]
    volumes: ["node-3:/var/lib/everspan"]

volumes:
  node-1:
  node-2:
  node-3:
