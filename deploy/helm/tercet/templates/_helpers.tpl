{{/* Pods are named NAME-0 to NAME-2. The limit of 52 leaves room for the StatefulSet's revision label. */}}
{{- define "tercet.name" -}}
{{- ternary .Release.Name (printf "%s-tercet" .Release.Name) (contains "tercet" .Release.Name) | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* The DNS domain of the pods. */}}
{{- define "tercet.domain" -}}
{{ include "tercet.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "tercet.scheme" -}}
{{ if .Values.tls }}https{{ else }}http{{ end }}
{{- end -}}

{{/* "true" for a new installation. Under helm template and Argo CD every release is an install, and only bootstrap tells. */}}
{{- define "tercet.new" -}}
{{ if and .Release.IsInstall .Values.bootstrap }}true{{ end }}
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

{{/* The StatefulSets as a JSON list, one for each cell. The first keeps the name of a single cluster. */}}
{{- define "tercet.sets" -}}
{{- $name := include "tercet.name" . }}
{{- $sets := list $name }}
{{- range untilStep 1 (.Values.cells | default 1 | int) 1 }}
  {{- $sets = append $sets (printf "%s%d" (include "tercet.cellPrefix" $) .) }}
{{- end }}
{{- toJson $sets }}
{{- end -}}

{{- define "tercet.cellPrefix" -}}
{{ include "tercet.name" . | trunc 45 | trimSuffix "-" }}-cell
{{- end -}}

{{/* "true" if the pods of a cell bootstrap a cluster. The argument is (list $ CELL). */}}
{{- define "tercet.bootstraps" -}}
{{- $values := (first .).Values }}
{{- if or $values.bootstrap (has (toString (last .)) (toStrings ($values.bootstrapCells | default list))) }}true{{ end }}
{{- end -}}

{{/* The labels of a cell's pods. The first cell has no label of its own, because a StatefulSet's selector cannot change. The argument is (list $ CELL). */}}
{{- define "tercet.podLabels" -}}
{{ include "tercet.selector" (first .) }}
{{- if last . }}
tercet.dev/cell: {{ last . | quote }}
{{- end }}
{{- end -}}

{{/* A label selector for the pods of one cell. The argument is (list $ CELL). */}}
{{- define "tercet.cellSelector" -}}
matchLabels: {{- include "tercet.podLabels" . | nindent 2 }}
{{- if and (not (last .)) (gt ((first .).Values.cells | default 1 | int) 1) }}
matchExpressions:
  - {key: tercet.dev/cell, operator: DoesNotExist}
{{- end }}
{{- end -}}

{{/* Argo CD would run Helm's hooks only once all pods are ready, and the pods can be waiting for these Jobs. */}}
{{- define "tercet.syncHook" -}}
argocd.argoproj.io/hook: Sync
argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
{{- end -}}

{{/* Argo CD starts no sync, not even a revert, while a hook of the previous one runs. */}}
{{- define "tercet.jobDeadline" -}}
activeDeadlineSeconds: {{ mul (.Values.jobTimeoutSeconds | default 1800) (.Values.cells | default 1) }}
{{- end -}}

{{/* A pod's security context. OpenShift assigns the IDs, and refuses others. The argument is (list $ WRITES_A_VOLUME). */}}
{{- define "tercet.podSecurity" -}}
runAsNonRoot: true
{{- if not ((first .).Capabilities.APIVersions.Has "security.openshift.io/v1") }}
runAsUser: 65532
runAsGroup: 65532
{{- if last . }}
fsGroup: 65532
{{- end }}
{{- end }}
{{- if last . }}
fsGroupChangePolicy: OnRootMismatch
{{- end }}
seccompProfile: {type: RuntimeDefault}
{{- end -}}
