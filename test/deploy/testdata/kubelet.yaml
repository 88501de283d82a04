kind: KubeletConfiguration
apiVersion: kubelet.config.k8s.io/v1beta1
clusterDomain: cluster.local
clusterDNS: [$NODE]
volumePluginDir: $SANDBOX/plugins

# Only the sandbox reaches the kubelet's port.
authentication:
  anonymous: {enabled: true}
authorization: {mode: AlwaysAllow}

# The machine is not the kubelet's to manage.
cgroupsPerQOS: false
enforceNodeAllocatable: []
evictionHard: {memory.available: 100Mi}
failCgroupV1: false
failSwapOn: false
imageGCHighThresholdPercent: 100
makeIPTablesUtilChains: false
oomScoreAdj: 0
