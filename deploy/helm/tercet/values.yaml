# Required. An image built from deploy/docker/Dockerfile, with its tag or digest.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# Required. The name of a Secret with two keys:
#   tercet.yaml   the configuration file, with at least one token under auth
#   peer-token    the bootstrap token, or the join token of a node that is being replaced
# Other keys, such as TLS certificates, also appear in /etc/tercet.
existingSecret: ""

# Whether pods with empty volumes bootstrap a new cluster. Set it to false once the cluster exists: then they ask to
# join it.
bootstrap: true

# Repair damaged data from the other pods. With false, damage stops the pod.
repair: true

# More arguments of `tercet server`, such as --durability=all.
extraArgs: []

# Serve HTTPS, and TLS on the Valkey port, with the Secret's keys tls.crt and tls.key.
tls: false

# Open the Valkey port. It rejects remote clients until the default user has a password or is off.
valkey: false

storage:
  size: 20Gi
  # Empty for the default class. It needs volumeBindingMode: WaitForFirstConsumer, so that volumes follow the zones.
  className: ""

resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

# The three pods run on nodes with three different values of this label. Empty disables the constraint, for test clusters.
zoneLabel: topology.kubernetes.io/zone

clusterDomain: cluster.local
podAnnotations: {}
nodeSelector: {}
tolerations: []
