{{- range $cell, $name := include "tercet.sets" . | fromJsonArray }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "tercet.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  selector: {{- include "tercet.cellSelector" (list $ $cell) | nindent 4 }}
{{- end }}
