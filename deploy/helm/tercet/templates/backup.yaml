{{- define "tercet.backupContainer" -}}
image: {{ .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
{{- with .Values.backup.existingSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
resources: {{- toYaml .Values.backup.resources | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
volumeMounts:
  {{- if .Values.backup.existingClaim }}
  - {name: backup, mountPath: /backup}
  {{- end }}
  {{- if .Values.backup.caKey }}
  - {name: ca, mountPath: /etc/tercet, readOnly: true}
  {{- end }}
{{- end -}}

{{- $backup := .Values.backup | default dict }}
{{- if $backup.schedule }}
{{- $name := include "tercet.name" . }}
{{- $destination := $backup.destination | default (ternary "/backup/tercet" "" (not (empty $backup.existingClaim))) }}
{{- if not (or (hasPrefix "s3://" $destination) (and $backup.existingClaim (hasPrefix "/backup/" $destination))) }}
  {{- fail "set backup.destination to s3://BUCKET/PREFIX, or set backup.existingClaim, which is mounted at /backup/" }}
{{- end }}
{{- $_ := required "set backup.existingSecret to a Secret with the key TERCET_TOKEN" $backup.existingSecret }}
{{- /* A CronJob's name has at most 52 characters. */}}
{{- $job := printf "%s-backup" ($name | trunc 45 | trimSuffix "-") }}
{{- /* The command refuses as well, but not before the first night. lookup finds nothing without a cluster. */}}
{{- $added := and (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) (not (lookup "batch/v1" "CronJob" .Release.Namespace $job)) }}
{{- if and (or $added (include "tercet.new" .)) (not $backup.encryptTo) (not (has "--allow-plaintext" ($backup.extraArgs | default list))) }}
  {{- fail "set backup.encryptTo to a public key from age-keygen; or add --allow-plaintext to backup.extraArgs to store every message and secret in clear text" }}
{{- end }}
{{- /* Always the same pod first, because backups of different nodes share little data. */}}
{{- $servers := list }}
{{- range $set := include "tercet.sets" . | fromJsonArray }}
  {{- range list 2 1 0 }}
    {{- $servers = append $servers (printf "%s://%s-%d.%s:7300" (include "tercet.scheme" $) $set . (include "tercet.domain" $)) }}
  {{- end }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $job }}
  labels: {{- include "tercet.labels" . | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A pod that never starts does not fail, and would block all later Jobs.
      activeDeadlineSeconds: {{ $backup.timeoutSeconds | default 72000 | int }}
      template:
        metadata:
          # Not the nodes' labels, by which the Services and the disruption budget select pods.
          labels:
            app.kubernetes.io/name: tercet-backup
            app.kubernetes.io/instance: {{ .Release.Name | quote }}
        spec:
          restartPolicy: Never
          {{- with $backup.serviceAccountName }}
          serviceAccountName: {{ quote . }}
          {{- end }}
          automountServiceAccountToken: false
          enableServiceLinks: false
          imagePullSecrets: {{- toYaml .Values.imagePullSecrets | nindent 12 }}
          nodeSelector: {{- toYaml .Values.nodeSelector | nindent 12 }}
          tolerations: {{- toYaml .Values.tolerations | nindent 12 }}
          securityContext: {{- include "tercet.podSecurity" (list $ true) | nindent 12 }}
          # The image has no shell. An init container makes prune run only after a successful create.
          initContainers:
            - name: create
              args:
                - backup
                - create
                - {{ quote $destination }}
                - {{ printf "--server=%s" ($backup.server | default (join "," $servers)) | quote }}
                {{- if $backup.caKey }}
                - --ca=/etc/tercet/ca.crt
                {{- end }}
                {{- range $backup.encryptTo }}
                - {{ printf "--encrypt-to=%s" . | quote }}
                {{- end }}
                {{- range $backup.extraArgs }}
                - {{ quote . }}
                {{- end }}
              {{- include "tercet.backupContainer" . | nindent 14 }}
          containers:
            - name: prune
              args: [backup, prune, {{ quote $destination }}, "--keep={{ $backup.keep | default 7 | int }}"]
              {{- include "tercet.backupContainer" . | nindent 14 }}
          volumes:
            {{- with $backup.existingClaim }}
            - name: backup
              persistentVolumeClaim: {claimName: {{ quote . }}}
            {{- end }}
            {{- with $backup.caKey }}
            - name: ca
              secret:
                secretName: {{ $.Values.existingSecret | quote }}
                items: [{key: {{ quote . }}, path: ca.crt}]
            {{- end }}
{{- end }}
