apiVersion: v1
kind: Service
metadata:
  name: {{ include "violet.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "violet.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- if ne .Values.service.type "ClusterIP" }}
  # Keeps the client's address, which allow-clients, verify-source and flood isolation depend on.
  externalTrafficPolicy: Local
  {{- end }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    {{- include "violet.selectorLabels" . | nindent 4 }}
  ports:
    - {name: violet-udp, port: {{ .Values.service.port }}, targetPort: violet-udp, protocol: UDP}
    {{- if include "violet.serviceTcp" . }}
    - {name: violet-tcp, port: {{ .Values.service.port }}, targetPort: violet-tcp, protocol: TCP}
    {{- end }}
    {{- if (.Values.memcached).enabled }}
    - {name: memcached, port: {{ .Values.memcached.port }}, targetPort: memcached, protocol: TCP}
    {{- end }}
