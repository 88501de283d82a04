# Three nodes on one machine, for development: no authentication, ports published on loopback only.
#   docker compose -f deploy/docker/compose.yaml up --build
name: tercet

x-node: &node
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
  command: [server]
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 1m
  healthcheck:
    test: [CMD, /usr/local/bin/tercet, cluster, status, --server, "http://127.0.0.1:7300", --timeout, 3s]
    interval: 5s
    timeout: 10s
    start_period: 30s

x-settings: &settings
  TERCET_DATA: /var/lib/tercet
  TERCET_HTTP: 0.0.0.0:7300
  TERCET_PEER: 0.0.0.0:7400
  TERCET_VALKEY: 0.0.0.0:6379
  TERCET_PEERS: n1=n1:7400,n2=n2:7400,n3=n3:7400
  TERCET_PUBLIC_HOST: n1,n2,n3
  TERCET_INSECURE: "true"
  TERCET_FLUSH_ALLOWED: "true"
  # Other containers and the host.
  TERCET_PUSH_ALLOW: 10.0.0.0/8,172.16.0.0/12,192.168.0.0/16

services:
  n1:
    <<: *node
    environment: {<<: *settings, TERCET_NODE_ID: n1, TERCET_ZONE: a, TERCET_VALKEY_ANNOUNCE: "127.0.0.1:6379"}
    ports: ["127.0.0.1:7301:7300", "127.0.0.1:6379:6379"]
    volumes: ["n1:/var/lib/tercet"]
  n2:
    <<: *node
    environment: {<<: *settings, TERCET_NODE_ID: n2, TERCET_ZONE: b, TERCET_VALKEY_ANNOUNCE: "127.0.0.1:6380"}
    ports: ["127.0.0.1:7302:7300", "127.0.0.1:6380:6379"]
    volumes: ["n2:/var/lib/tercet"]
  n3:
    <<: *node
    environment: {<<: *settings, TERCET_NODE_ID: n3, TERCET_ZONE: c, TERCET_VALKEY_ANNOUNCE: "127.0.0.1:6381"}
    ports: ["127.0.0.1:7303:7300", "127.0.0.1:6381:6379"]
    volumes: ["n3:/var/lib/tercet"]

volumes:
  n1:
  n2:
  n3:
