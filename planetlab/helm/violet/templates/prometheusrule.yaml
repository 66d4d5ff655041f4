{{- if (.Values.prometheusRule).enabled }}
{{- /* The Prometheus Operator names the job after the Service. With these matchers, releases do not alert for each other. */}}
{{- $scope := printf "job=\"%s-headless\",namespace=%q" (include "violet.fullname" .) .Release.Namespace }}
{{- $metric := `(^|[^"\w])([a-z]\w*:[\w:]+|(?:violet|process)_\w+|up)\b` }}
{{- $unknown := .Values.prometheusRule.disabled | default list }}
{{- $groups := list }}
{{- range (.Files.Get "files/alerts.yml" | fromYaml).groups }}
  {{- $rules := list }}
  {{- range .rules }}
    {{- if has .alert $unknown }}
      {{- $unknown = without $unknown .alert }}
    {{- else }}
      {{- /* Every metric gets the matchers, which are then merged with those that it had. */}}
      {{- $expr := regexReplaceAll $metric .expr (printf "${1}${2}{%s}" $scope) | replace "}{" "," }}
      {{- $rules = append $rules (set . "expr" $expr) }}
    {{- end }}
  {{- end }}
  {{- $groups = append $groups (set . "rules" $rules) }}
{{- end }}
{{- with $unknown }}
{{- fail (printf "prometheusRule.disabled: there is no alert %s" (first .)) }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "violet.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "violet.labels" . | nindent 4 }}
    {{- with .Values.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    {{- toYaml $groups | nindent 4 }}
{{- end }}
