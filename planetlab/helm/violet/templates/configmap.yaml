apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "violet.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "violet.labels" . | nindent 4 }}
data:
  bootstrap-expect: {{ include "violet.bootstrapExpect" . | quote }}
  {{- include "violet.configFiles" . | trim | nindent 2 }}
