worker_app: synapse.app.generic_worker
worker_name: sync
worker_listeners:
  - {type: http, bind_addresses: [127.0.0.1], port: $WORKER_PORT, resources: [{names: [client]}]}
