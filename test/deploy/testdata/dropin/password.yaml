name: app
services:
  jobs:
    image: localhost/tercet:valkey
    command: valkey-server --appendonly yes --save 60 1 --maxmemory-policy noeviction --requirepass ${PASSWORD}
    volumes: [jobs:/data]
    healthcheck:
      test: valkey-cli -a ${PASSWORD} ping | grep -q PONG
      interval: 1s
      retries: 100
  cache:
    image: localhost/tercet:valkey
    environment: {TERCET_INSECURE: "true"}
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 1s
      retries: 100
  worker:
    image: localhost/tercet:valkey
    command: sleep 1d
    stop_signal: SIGKILL
    depends_on:
      jobs: {condition: service_healthy}
      cache: {condition: service_healthy}
volumes:
  jobs:
