{{/* Pods are named NAME-0 to NAME-2. The limit of 52 leaves room for the StatefulSet's revision label. */}}
{{- define "tercet.name" -}}
{{- ternary .Release.Name (printf "%s-tercet" .Release.Name) (contains "tercet" .Release.Name) | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* The DNS domain of the pods. */}}
{{- define "tercet.domain" -}}
{{ include "tercet.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "tercet.selector" -}}
app.kubernetes.io/name: tercet
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "tercet.labels" -}}
{{ include "tercet.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}
