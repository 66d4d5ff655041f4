{{- if not .Values.security.existingSecret }}
{{- /* With backup.restore, `helm template` renders only a Job for an installed release. Its Secret gets no keys. */}}
{{- $isOnline := lookup "v1" "ConfigMap" .Release.Namespace "" }}
{{- if not (or $isOnline (.Values.backup).restore) }}
{{- fail "helm template cannot keep a generated cluster key; set security.existingSecret" }}
{{- end }}
{{- /* An upgrade keeps the installed entries: a pod with a new cluster key could not join the others. */}}
{{- $installed := (lookup "v1" "Secret" .Release.Namespace (include "violet.fullname" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "violet.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "violet.labels" . | nindent 4 }}
type: Opaque
data:
  {{- range ternary (list "cluster.key" "admin.token" "backup.key") list (not (empty $isOnline)) }}
  {{ . }}: {{ get $installed . | default (randAlphaNum 48 | b64enc) | quote }}
  {{- end }}
{{- end }}
