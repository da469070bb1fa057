# Runs a three-node cluster on one machine.
#
#   (umask 077; head -c 32 /dev/urandom | base64 > cluster/secret); sudo chown 10001 cluster/secret
#   docker compose --file cluster/compose.yaml up --detach
#
# To add a load balancer at http://127.0.0.1:8080 that forwards requests to ready nodes:
#
#   docker compose --file cluster/compose.yaml --profile balancer up --detach
#
# For three machines, run one service on each, and replace n1, n2 and n3 with addresses that the other nodes can reach.
x-node: &node
  image: ${BOTMESH_IMAGE:-botmesh}
  restart: unless-stopped
  # Allow twice shutdown_timeout (8 s by default) plus 14 s.
  stop_grace_period: 30s
  secrets: [botmesh]
x-settings: &settings
  BOTMESH_SECRET_FILE: /run/secrets/botmesh
  BOTMESH_BOOTSTRAP_EXPECT: "3"
  BOTMESH_PEERS: n1:9101,n2:9101,n3:9101
  BOTMESH_LEASE: ${BOTMESH_LEASE:-15s}
  # Setting the lease alone would turn takeover off.
  BOTMESH_TAKEOVER: ${BOTMESH_TAKEOVER:-on}
  # For scheduled backups, create a directory that user 10001 owns, add "/var/backups/botmesh:/backups" to the volumes
  # of each node, and uncomment these lines. The nodes can share the directory.
  # BOTMESH_BACKUP_DIR: /backups
  # BOTMESH_BACKUP_INTERVAL: 6h
  # BOTMESH_BACKUP_KEEP: "28"
  # Nothing on the public listener is open to anyone.
  BOTMESH_WEBCHAT: ${BOTMESH_WEBCHAT:-signed}
  BOTMESH_WEBHOOK_REPLIES: ${BOTMESH_WEBHOOK_REPLIES:-signed}
  BOTMESH_DEMO_WEBHOOK: ${BOTMESH_DEMO_WEBHOOK:-false}
  # To limit new chat page identities per address, list all proxies in front of the nodes.
  # BOTMESH_TRUSTED_PROXIES: 172.16.0.0/12

services:
  n1:
    <<: *node
    environment:
      <<: *settings
      BOTMESH_NAME: n1
      BOTMESH_ADVERTISE: n1:9101
    ports: ["${BOTMESH_PORT_1:-127.0.0.1:8101}:8101"]
    volumes: ["n1:/data"]
  n2:
    <<: *node
    environment:
      <<: *settings
      BOTMESH_NAME: n2
      BOTMESH_ADVERTISE: n2:9101
    ports: ["${BOTMESH_PORT_2:-127.0.0.1:8102}:8101"]
    volumes: ["n2:/data"]
  n3:
    <<: *node
    environment:
      <<: *settings
      BOTMESH_NAME: n3
      BOTMESH_ADVERTISE: n3:9101
    ports: ["${BOTMESH_PORT_3:-127.0.0.1:8103}:8101"]
    volumes: ["n3:/data"]

  balancer:
    profiles: [balancer]
    image: ${BOTMESH_BALANCER_IMAGE:-haproxy:3.0}
    restart: unless-stopped
    ports: ["${BOTMESH_PORT:-127.0.0.1:8080}:8080"]
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]

secrets:
  botmesh:
    file: ${BOTMESH_SECRET:-./secret}

volumes:
  n1:
  n2:
  n3:
