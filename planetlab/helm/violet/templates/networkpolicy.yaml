{{- if (.Values.networkPolicy).enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "violet.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "violet.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "violet.selectorLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The members, and this release's Jobs.
    - from:
        - podSelector:
            matchLabels:
              {{- include "violet.clusterLabels" . | nindent 14 }}
    {{- /* A rule with an empty `from` would admit everyone, so an empty list gets no rule. */}}
    {{- with .Values.networkPolicy.clients }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports:
        - {port: {{ $.Values.ports.violet }}, protocol: UDP}
        - {port: {{ $.Values.ports.violet }}, protocol: TCP}
    {{- end }}
    {{- with and (.Values.memcached).enabled .Values.networkPolicy.memcachedClients }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports:
        - {port: {{ $.Values.memcached.port }}, protocol: TCP}
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports:
        - {port: {{ $.Values.ports.admin }}, protocol: TCP}
    {{- end }}
{{- end }}
