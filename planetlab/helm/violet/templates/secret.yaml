{{- if not .Values.security.existingSecret }}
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
  {{- range list "cluster.key" "admin.token" "backup.key" }}
  {{ . }}: {{ get $installed . | default (randAlphaNum 48 | b64enc) | quote }}
  {{- end }}
{{- end }}
