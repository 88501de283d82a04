name: open
services:
  cache:
    image: localhost/tercet:valkey
    volumes:
      - ./cache-data:/data
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 1s
      retries: 100
  app:
    image: localhost/tercet:valkey
    entrypoint: [valkey-cli, -h, cache, LPUSH, jobs, first]
    profiles: [run]
  bitnami:
    image: localhost/tercet:valkey
    environment:
      - ALLOW_EMPTY_PASSWORD=yes
      - REDIS_DISABLE_COMMANDS=FLUSHDB,FLUSHALL
    volumes:
      - bitnami:/bitnami/redis/data
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 1s
      retries: 100
volumes:
  bitnami:
