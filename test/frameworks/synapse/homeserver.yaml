# The test replaces the variables.
redis:
  enabled: true
  host: 127.0.0.1
  port: $BALANCER_PORT
  password: SECRET

server_name: synapse.test
signing_key: ed25519 test AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA
macaroon_secret_key: test
database:
  name: psycopg2
  args: {dsn: "$DATABASE_URL"}
listeners:
  - {type: http, bind_addresses: [127.0.0.1], port: $MAIN_PORT, resources: [{names: [client, replication]}]}
instance_map:
  main: {host: 127.0.0.1, port: $MAIN_PORT}

enable_registration: true
enable_registration_without_verification: true
rc_message: {per_second: 1000, burst_count: 1000}
# A cached response would hide what the worker has learned since.
caches: {sync_response_cache_duration: 0}

# No traffic leaves this machine.
report_stats: false
trusted_key_servers: []
federation_domain_whitelist: []
