# Required. An image built from deploy/docker/Dockerfile, with its tag or digest.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# Required. The name of a Secret with two keys:
#   tercet.yaml   the configuration file, with at least one token under auth
#   peer-token    the bootstrap token, or the join token of a node that is being replaced
# Each cell after the first has its own token, under peer-token-cell1, peer-token-cell2 and so on.
# Other keys, such as TLS certificates, also appear in /etc/tercet.
existingSecret: ""

# Whether pods with empty volumes bootstrap a new cluster. Set it to false once the cluster exists: then they ask to
# join it.
bootstrap: true

# The number of cells: clusters of three pods that form one installation. Read docs/scaling.md#on-kubernetes before you change it.
cells: 1

# With bootstrap=false, the cells that are new and still bootstrap, such as [2] when cells goes from 2 to 3.
bootstrapCells: []

# The Job that runs `tercet cell add` for each further cell that bootstraps.
addCells:
  # Required for that Job. A Secret with the key TERCET_TOKEN, which needs the admin scope.
  existingSecret: ""
  # With tls, tls.crt must cover the pods' DNS names. With a private CA, this is the key of its certificate in the nodes' Secret.
  caKey: ""

# How long the Jobs that restart pods and add cells may run, for each cell.
jobTimeoutSeconds: 1800

# Repair damaged data from the other pods. With false, damage stops the pod.
repair: true

# More arguments of `tercet server`, such as --durability=all.
extraArgs: []

# Required for a new installation. true serves HTTPS, and TLS on the Valkey port, with the Secret's keys tls.crt and tls.key.
# false sends tokens and messages in clear text, which suits a service mesh that encrypts.
tls: null

# Open the Valkey port, in the first cell only. Its clients need a user from `tercet user set`.
valkey: false

storage:
  size: 20Gi
  # Empty for the default class. It needs volumeBindingMode: WaitForFirstConsumer, so that volumes follow the zones.
  className: ""

resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

# A CronJob that takes a backup and prunes the old ones. docs/backup.md describes it.
backup:
  # A cron expression, such as "0 2 * * *". Empty creates no CronJob.
  schedule: ""
  # s3://BUCKET/PREFIX. With existingClaim, a directory below /backup/, by default /backup/tercet.
  destination: ""
  # A PersistentVolumeClaim to mount at /backup.
  existingClaim: ""
  # Required. A Secret whose keys become environment variables: TERCET_TOKEN with the admin scope, and any AWS_*.
  existingSecret: ""
  # The service account, for S3 access through workload identity.
  serviceAccountName: ""
  # age public keys. Required, unless extraArgs has --allow-plaintext.
  encryptTo: []
  keep: 7
  # A run that takes longer is ended, so that the next can start. Keep it below the schedule's interval.
  timeoutSeconds: 72000
  # URLs of the nodes. The default is the pods' DNS names, which tls.crt must then cover.
  server: ""
  # With tls and a private CA, the key of the CA's certificate in the nodes' Secret.
  caKey: ""
  # More arguments of `tercet backup create`, such as --rate=200MiB.
  extraArgs: []
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 512Mi}

# Each cell's three pods run on nodes with three different values of this label. Empty disables the constraint, for test clusters.
zoneLabel: topology.kubernetes.io/zone

clusterDomain: cluster.local
podAnnotations: {}
nodeSelector: {}
tolerations: []
