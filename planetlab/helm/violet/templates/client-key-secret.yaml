{{- if and (include "violet.hasGeneratedKey" .) (not (.Values.backup).restore) }}
{{- /* A Secret of its own, so that applications can mount it without the cluster key. */}}
{{- $name := include "violet.generatedKeySecret" . }}
{{- $installed := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "violet.labels" . | nindent 4 }}
    app.kubernetes.io/component: generated-client-key
type: Opaque
data:
  client.key: {{ get $installed "client.key" | default (randAlphaNum 48 | b64enc) | quote }}
{{- end }}
