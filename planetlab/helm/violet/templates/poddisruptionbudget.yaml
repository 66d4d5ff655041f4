{{- /* A drain does not evict the pods of a DaemonSet. */}}
{{- if and .Values.podDisruptionBudget.enabled (not .Values.wideArea.enabled) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "violet.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "violet.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ .Values.podDisruptionBudget.maxUnavailable }}
  {{- with .Values.podDisruptionBudget.unhealthyPodEvictionPolicy }}
  unhealthyPodEvictionPolicy: {{ . }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "violet.selectorLabels" . | nindent 6 }}
{{- end }}
