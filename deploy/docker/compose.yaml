# Three nodes on this machine, at http://127.0.0.1:7375, :7385 and :7395. From this folder:
#
#   [ -e cluster-secret ] || openssl rand -hex 32 >cluster-secret
#   chmod 644 cluster-secret
#   docker compose up --build
#
# The nodes run as user 65532, and Compose mounts the secret with its owner and mode, so the file must stay readable by everyone.
# To hide it from other users of this machine, run `chmod 700 .` in this folder.
#
# With a new image, `docker compose up` restarts all three nodes together. docs/containers.md shows how to upgrade one node at a time,
# back up and restore. `make test-containers` runs this file with Docker's Compose and Podman.
name: repl

x-node: &node
  image: repl
  # No image is published, so one of this name in a registry would be somebody else's.
  pull_policy: never
  restart: unless-stopped
  # Longer than --drain-window-max plus the rest of the shutdown.
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  secrets: [cluster-secret]

x-settings: &settings
  REPL_BOOTSTRAP_EXPECT: "3"
  REPL_JOIN: node1,node2,node3
  REPL_CLUSTER_SECRET_FILE: /run/secrets/cluster-secret
  # The ports are published on loopback only.
  REPL_INSECURE: "true"
  # Docker forwards them from the gateway of its network, so all clients would share the limits of one address.
  REPL_TRUSTED_PROXY: 172.16.0.0/12,192.168.0.0/16
  # Not published: for a Prometheus in the same network, with deploy/prometheus/alerts.yml.
  REPL_METRICS_LISTEN: "[::]:7377"

services:
  node1:
    <<: *node
    # Builds the image for all three nodes. Services that build the same tag at the same time can make each other fail.
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
    environment:
      <<: *settings
      REPL_ADVERTISE: http://127.0.0.1:7375
      REPL_ADVERTISE_PEER: node1
    ports: ["127.0.0.1:7375:7375"]
    volumes: ["node1:/var/lib/repl"]
  node2:
    <<: *node
    environment:
      <<: *settings
      REPL_ADVERTISE: http://127.0.0.1:7385
      REPL_ADVERTISE_PEER: node2
    ports: ["127.0.0.1:7385:7375"]
    volumes: ["node2:/var/lib/repl"]
  node3:
    <<: *node
    environment:
      <<: *settings
      REPL_ADVERTISE: http://127.0.0.1:7395
      REPL_ADVERTISE_PEER: node3
    ports: ["127.0.0.1:7395:7375"]
    volumes: ["node3:/var/lib/repl"]

# `docker compose down --volumes` deletes all messages.
volumes:
  node1:
  node2:
  node3:

secrets:
  cluster-secret:
    file: ./cluster-secret
