{{- define "tercet.addCell" -}}
{{- $ := index . 0 }}
{{- $sets := include "tercet.sets" $ | fromJsonArray }}
{{- $urls := list }}
{{- range $set := list (first $sets) (index $sets (index . 1)) }}
  {{- $pods := list }}
  {{- range until 3 }}
    {{- $pods = append $pods (printf "%s://%s-%d.%s:7300" (include "tercet.scheme" $) $set . (include "tercet.domain" $)) }}
  {{- end }}
  {{- $urls = append $urls (join "," $pods) }}
{{- end -}}
- name: cell{{ index . 1 }}
  image: {{ $.Values.image | quote }}
  imagePullPolicy: {{ $.Values.imagePullPolicy }}
  args:
    - cell
    - add
    - {{ last $urls | quote }}
    - {{ printf "--server=%s" (first $urls) | quote }}
    - --wait=30m
    {{- if $.Values.addCells.caKey }}
    - --ca=/etc/tercet/ca.crt
    {{- end }}
  envFrom:
    - secretRef: {name: {{ quote $.Values.addCells.existingSecret }}}
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {memory: 128Mi}
  securityContext:
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities: {drop: [ALL]}
  {{- if $.Values.addCells.caKey }}
  volumeMounts:
    - {name: ca, mountPath: /etc/tercet, readOnly: true}
  {{- end }}
{{- end -}}

{{- $new := list }}
{{- range untilStep 1 (.Values.cells | default 1 | int) 1 }}
  {{- if include "tercet.bootstraps" (list $ .) }}
    {{- $new = append $new . }}
  {{- end }}
{{- end }}
{{- if $new }}
{{- $_ := required "set addCells.existingSecret to a Secret with the key TERCET_TOKEN" (.Values.addCells | default dict).existingSecret }}
# Adds the cells that bootstrap. It is no Helm hook, because those can run after the pods are ready, and these pods wait for it.
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed, so its name depends on all inputs. The revision alone is always 1 under helm template.
  name: {{ include "tercet.name" . | trunc 45 | trimSuffix "-" }}-add-cells-{{ list .Release.Revision .Chart.Version .Values | toJson | sha256sum | trunc 7 }}
  labels: {{- include "tercet.labels" . | nindent 4 }}
  annotations: {{- include "tercet.syncHook" . | nindent 4 }}
spec:
  {{- include "tercet.jobDeadline" . | nindent 2 }}
  template:
    metadata:
      # Not the nodes' labels, by which the Services and the disruption budgets select pods.
      labels:
        app.kubernetes.io/name: tercet-add-cells
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{- toYaml .Values.imagePullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      securityContext: {{- include "tercet.podSecurity" (list $ false) | nindent 8 }}
      {{- with initial $new }}
      # Init containers run in order, so the cells get their numbers in order.
      initContainers:
        {{- range . }}
        {{- include "tercet.addCell" (list $ .) | nindent 8 }}
        {{- end }}
      {{- end }}
      containers: {{- include "tercet.addCell" (list $ (last $new)) | nindent 8 }}
      {{- with .Values.addCells.caKey }}
      volumes:
        - name: ca
          secret:
            secretName: {{ $.Values.existingSecret | quote }}
            items: [{key: {{ quote . }}, path: ca.crt}]
      {{- end }}
{{- end }}
