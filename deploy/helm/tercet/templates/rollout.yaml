{{- $name := include "tercet.name" . }}
{{- $sets := include "tercet.sets" . | fromJsonArray }}
{{- $pods := list }}
{{- range $sets }}
  {{- $pods = concat $pods (list (printf "%s-0" .) (printf "%s-1" .) (printf "%s-2" .)) }}
{{- end }}
# After an upgrade or rollback, this Job restarts the outdated pods, each only while the other two are in sync.
# After an install it waits for the pods, which helm --wait does not do for the update strategy OnDelete.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-rollout
  labels: {{- include "tercet.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- include "tercet.syncHook" . | nindent 4 }}
spec:
  {{- include "tercet.jobDeadline" . | nindent 2 }}
  # Status 4 says that another run would fail too, as beside a slow disk.
  podFailurePolicy:
    rules:
      - {action: FailJob, onExitCodes: {containerName: rollout, operator: In, values: [4]}}
  template:
    metadata:
      # Not the nodes' labels, by which the Services and the disruption budget select pods.
      labels:
        app.kubernetes.io/name: tercet-rollout
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name }}-rollout
      enableServiceLinks: false
      imagePullSecrets: {{- toYaml .Values.imagePullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      securityContext: {{- include "tercet.podSecurity" (list $ false) | nindent 8 }}
      containers:
        - name: rollout
          image: {{ .Values.image | quote }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          args: [rollout{{ range reverse $sets }}, {{ quote . }}{{ end }}]
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-rollout
  labels: {{- include "tercet.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-rollout
  labels: {{- include "tercet.labels" . | nindent 4 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: {{ toJson $sets }}, verbs: [get]}
  - {apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [get]}
  - {apiGroups: [""], resources: [pods/eviction], resourceNames: {{ toJson $pods }}, verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-rollout
  labels: {{- include "tercet.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-rollout}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-rollout, namespace: {{ .Release.Namespace | quote }}}
