apiVersion: v1
kind: Service
metadata:
  name: {{ include "tercet.name" . }}
  labels: {{- include "tercet.labels" . | nindent 4 }}
spec:
  selector: {{- include "tercet.selector" . | nindent 4 }}
  ports:
    - {name: http, port: 7300, targetPort: http}
    {{- if .Values.valkey }}
    {{- /* Only the first cell's pods have a port of this name, so only they become its endpoints. */}}
    - {name: valkey, port: 6379, targetPort: valkey}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tercet.name" . }}-peers
  labels: {{- include "tercet.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # A pod is ready only once there is a leader, so pods must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{- include "tercet.selector" . | nindent 4 }}
  ports:
    - {name: peer, port: 7400, targetPort: peer}
