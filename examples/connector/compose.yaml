# An application with a connector, for a production cluster: see docs/connector.md.
#   TERCET_IMAGE=… APP_IMAGE=… VALKEY_PASSWORD=… docker compose up
# The application shares the connector's network, so its connection stays on loopback.
services:
  connector:
    image: ${TERCET_IMAGE:?an image built from deploy/docker/Dockerfile}
    command: [connect]
    environment:
      TERCET_NODES: rediss://q1.example.com,rediss://q2.example.com,rediss://q3.example.com
      TERCET_CA: /ca.pem
    volumes: ["./ca.pem:/ca.pem:ro"]
    # Publish the application's ports here.
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
  app:
    image: ${APP_IMAGE:?the application's image}
    network_mode: service:connector
    depends_on: {connector: {condition: service_started, restart: true}}
    environment:
      REDIS_URL: redis://:${VALKEY_PASSWORD:?the cluster's Valkey password}@localhost:6379
