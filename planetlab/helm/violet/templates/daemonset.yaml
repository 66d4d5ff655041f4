{{- if .Values.wideArea.enabled }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "violet.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "violet.labels" . | nindent 4 }}
spec:
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "violet.selectorLabels" . | nindent 6 }}
  template:
    {{- include "violet.pod" . | nindent 4 }}
{{- end }}
