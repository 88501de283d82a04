{{- if and (include "tercet.new" .) (not (kindIs "bool" .Values.tls)) }}
  {{- fail "set tls=true, with tls.crt and tls.key in the Secret; or set tls=false to send tokens and messages in clear text" }}
{{- end }}
{{- $sets := include "tercet.sets" . | fromJsonArray }}
{{- range dig "items" list (lookup "apps/v1" "StatefulSet" .Release.Namespace "") }}
  {{- $labels := dig "spec" "selector" "matchLabels" dict . }}
  {{- if and (hasKey $labels "tercet.dev/cell") (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) (not (has .metadata.name $sets)) }}
    {{- fail (printf "cells=%d leaves out the StatefulSet %s, which may hold messages. First run tercet cell drain and tercet cell remove for its cell, then: kubectl delete statefulset %s --namespace %s" (len $sets) .metadata.name .metadata.name $.Release.Namespace) }}
  {{- end }}
{{- end }}
{{- range $cell, $name := $sets }}
{{- with $ }}
{{- $bootstrap := include "tercet.bootstraps" (list $ $cell) }}
{{- $valkey := and .Values.valkey (not $cell) }}
{{- $domain := include "tercet.domain" . }}
{{- $peers := list }}
{{- $addresses := list }}
{{- range until 3 }}
  {{- $address := printf "%s-%d.%s:7400" $name . $domain }}
  {{- $addresses = append $addresses $address }}
  {{- $peers = append $peers (printf "%s-%d=%s" $name . $address) }}
{{- end }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- range dig "metadata" "managedFields" list $live }}
  {{- if and (eq .operation "Apply") (hasKey $live.spec.updateStrategy "rollingUpdate") }}
    {{- fail (printf `server-side apply cannot change the update strategy of chart 0.1.0. Run this once; it restarts no pod: kubectl patch statefulset %s --namespace %s -p '{"spec": {"updateStrategy": {"type": "OnDelete", "rollingUpdate": null}}}'` $name $.Release.Namespace) }}
  {{- end }}
{{- end }}
{{- if and $cell (not $bootstrap) (not $live) (lookup "apps/v1" "StatefulSet" .Release.Namespace (first $sets)) }}
  {{- if not (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name)) }}
    {{- fail (printf "%s is a new cell: add %d to bootstrapCells, and a founding token to the Secret as peer-token-cell%d" $name $cell $cell) }}
  {{- end }}
{{- end }}
{{- $scheme := include "tercet.scheme" . | upper }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "tercet.labels" . | nindent 4 }}
  {{- if $cell }}
  annotations:
    # A rollback or a lower number of cells must not stop a cell that holds messages.
    helm.sh/resource-policy: keep
  {{- end }}
spec:
  replicas: 3
  serviceName: {{ first $sets }}-peers
  # Bootstrap needs all three pods, and a restart needs two, before any of them is ready.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update deletes a pod while another is down, so the Job in rollout.yaml restarts the pods.
  # The null removes the default that Kubernetes added to an existing StatefulSet.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  selector:
    matchLabels: {{- include "tercet.podLabels" (list $ $cell) | nindent 6 }}
  template:
    metadata:
      labels: {{- include "tercet.podLabels" (list $ $cell) | nindent 8 }}
      annotations: {{- toYaml .Values.podAnnotations | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      # Service links would add TERCET_* variables, which is the prefix of Tercet's settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      imagePullSecrets: {{- toYaml .Values.imagePullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      {{- if .Values.zoneLabel }}
      topologySpreadConstraints:
        - topologyKey: {{ .Values.zoneLabel | quote }}
          maxSkew: 1
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          labelSelector: {{- include "tercet.cellSelector" (list $ $cell) | nindent 12 }}
      {{- end }}
      securityContext: {{- include "tercet.podSecurity" (list $ true) | nindent 8 }}
      containers:
        - name: tercet
          image: {{ required "set image to an image built from deploy/docker/Dockerfile" .Values.image | quote }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          args:
            - server
            - --config=/etc/tercet/tercet.yaml
            - --node-id=$(POD_NAME)
            - --data=/var/lib/tercet/data
            - --http=0.0.0.0:7300
            - --peer=0.0.0.0:7400
            - --peers={{ join "," $peers }}
            {{- if not $bootstrap }}
            - --join={{ join "," $addresses }}
            {{- end }}
            {{- if $cell }}
            - --await-cell
            {{- end }}
            {{- if $valkey }}
            - --valkey=0.0.0.0:6379
            - --valkey-announce=$(POD_NAME).{{ $domain }}:6379
            {{- end }}
            {{- if .Values.tls }}
            - --tls-cert=/etc/tercet/tls.crt
            - --tls-key=/etc/tercet/tls.key
            {{- end }}
            {{- if eq (toString .Values.repair) "false" }}
            - --repair=false
            {{- end }}
            - --drain-grace=10s
            - --log-format=json
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: TERCET_PEER_TOKEN_FILE, value: /etc/tercet/peer-token{{ if $cell }}-cell{{ $cell }}{{ end }}}
          ports:
            - {name: http, containerPort: 7300}
            - {name: peer, containerPort: 7400}
            {{- if $valkey }}
            - {name: valkey, containerPort: 6379}
            {{- end }}
          startupProbe:
            httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
            timeoutSeconds: 5
            failureThreshold: 6
          # The rollout and the disruption budget count ready pods, so ready must mean in sync.
          readinessProbe:
            httpGet: {path: "/readyz?insync", port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tercet}
            - {name: config, mountPath: /etc/tercet, readOnly: true}
      volumes:
        - name: config
          secret:
            secretName: {{ required "set existingSecret to a Secret with the keys tercet.yaml and peer-token" .Values.existingSecret | quote }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size | quote }}}
{{- end }}
{{- end }}
