# Scales the Deployment "order-workers" by the backlog of the group "workers" of the topic "orders".
# docs/deploying.md#scaling-workers has the steps.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: order-workers
spec:
  scaleTargetRef: {name: order-workers}
  minReplicaCount: 0
  maxReplicaCount: 20
  pollingInterval: 10
  triggers:
    - type: metrics-api
      authenticationRef: {name: tercet-monitor}
      metadata:
        # KEDA runs in another namespace, so the host names Tercet's.
        url: https://tercet.default.svc:7300/v1/topics/orders/groups/workers?rates=false
        # Ready, in flight and waiting for a retry; without delayed messages and dead letters.
        valueLocation: depth
        # Messages per worker.
        targetValue: "100"
        authMode: bearer
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: tercet-monitor
spec:
  secretTargetRef:
    - {parameter: token, name: tercet-monitor, key: token}
    - {parameter: ca, name: tercet-monitor, key: ca}
