{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "violet.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "violet.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # The headless Service, which also lists unready pods.
  selector:
    matchLabels:
      {{- include "violet.clusterLabels" . | nindent 6 }}
      app.kubernetes.io/component: members
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      {{- with .Values.serviceMonitor.tlsConfig }}
      scheme: https
      tlsConfig:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      authorization:
        credentials:
          {{- with .Values.serviceMonitor.credentials }}
          {{- toYaml . | nindent 10 }}
          {{- else }}
          name: {{ include "violet.secretName" . }}
          key: admin.token
          {{- end }}
      # The default instance label is the pod's IP, which changes at each restart.
      relabelings:
        - action: replace
          sourceLabels: [{{ ternary "__meta_kubernetes_pod_node_name" "__meta_kubernetes_pod_name" .Values.wideArea.enabled }}]
          targetLabel: instance
{{- end }}
