{{/* The base name of all objects. 52 characters leave room for the revision hash in a StatefulSet's pod labels. */}}
{{- define "violet.fullname" -}}
{{- $name := ternary .Release.Name (printf "%s-violet" .Release.Name) (contains "violet" .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "violet.selectorLabels" -}}
app.kubernetes.io/name: violet
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: server
{{- end -}}

{{- define "violet.labels" -}}
app.kubernetes.io/name: violet
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "violet.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end -}}

{{- define "violet.secretName" -}}
{{ .Values.security.existingSecret | default (include "violet.fullname" .) }}
{{- end -}}

{{/* The name that resolves to every pod, ready or not, with the port. */}}
{{- define "violet.seeds" -}}
{{ include "violet.fullname" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:{{ .Values.ports.violet }}
{{- end -}}

{{- define "violet.bootstrapExpect" -}}
{{- $majority := add1 (div (len .Values.wideArea.hosts) 2) -}}
{{- .Values.bootstrapExpect | default (ternary $majority .Values.replicaCount .Values.wideArea.enabled) -}}
{{- end -}}

{{/*
The container's limit also covers 42 MiB of socket buffers and process overhead (see "Capacity" in docs/operations.md).
A further tenth is left for the log's dirty pages and for commands run with kubectl exec.
*/}}
{{- define "violet.memoryMib" -}}
{{- $limit := .Values.resources.limits.memory -}}
{{- $unit := regexFind "[A-Za-z]+$" $limit -}}
{{- $unitBytes := get (dict "Mi" 1048576 "Gi" 1073741824 "M" 1000000 "G" 1000000000) $unit -}}
{{- $limitMib := div (mulf (trimSuffix $unit $limit) $unitBytes | int64) 1048576 -}}
{{- $memoryMib := sub (div (mul $limitMib 9) 10) 42 -}}
{{- if lt $memoryMib 32 -}}
{{- fail (printf "resources.limits.memory is %s; a node needs at least 83Mi" $limit) -}}
{{- end -}}
{{- $memoryMib -}}
{{- end -}}

{{/*
The value of peer-encryption, or nothing to omit the setting, which older images refuse.
Unless the user sets it, an installed release keeps its value, and only a cluster that is certainly new gets require:
a pod with require cannot talk to the pods of an older release.
*/}}
{{- define "violet.peerEncryption" -}}
{{- if hasKey .Values.settings "peer-encryption" -}}
  {{- get .Values.settings "peer-encryption" -}}
{{- else -}}
  {{- $name := include "violet.fullname" . -}}
  {{- $installed := lookup "v1" "ConfigMap" .Release.Namespace $name -}}
  {{- if $installed -}}
    {{- $files := $installed.data | default dict | values | join "\n" -}}
    {{- regexFind "(?m)^peer-encryption = \"[a-z]+" $files | trimPrefix "peer-encryption = \"" -}}
  {{- else if and .Release.IsInstall (not .Values.security.existingSecret) -}}
    {{- /* The cluster key is new, so no running pod can be a peer. */ -}}
    require
  {{- else if lookup "v1" "ConfigMap" .Release.Namespace "" -}}
    {{- /* Even an empty list has fields. Under `helm template` it has none, and an upgrade looks like an installation. */ -}}
    {{- if .Release.IsUpgrade -}}
      {{- fail (printf "the ConfigMap %s is missing, so the installed peer-encryption is unknown; set settings.peer-encryption" $name) -}}
    {{- end -}}
    require
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Not empty if the admin port speaks TLS. */}}
{{- define "violet.adminTls" -}}
{{- if has (get .Values.settings "admin-tls") (list "accept" "require") }}true{{ end -}}
{{- end -}}

{{/* The settings that all nodes share. JSON strings, numbers and arrays are valid TOML. */}}
{{- define "violet.config" -}}
{{- $settings := omit .Values.settings "peer-encryption" -}}
{{- with include "violet.peerEncryption" . -}}
{{- $_ := set $settings "peer-encryption" . -}}
{{- end -}}
{{- if not (hasKey $settings "memory-mib") -}}
{{- $_ := set $settings "memory-mib" (include "violet.memoryMib" . | int) -}}
{{- end -}}
{{- range $name, $value := $settings -}}
{{ $name }} = {{ toJson $value }}
{{ end -}}
{{- end -}}

{{/* The configuration files: one for all pods, or one per wide-area host. */}}
{{- define "violet.configFiles" -}}
{{- $shared := include "violet.config" . -}}
{{- if .Values.wideArea.enabled -}}
{{- range $host, $own := .Values.wideArea.hosts }}
{{ $host }}.toml: |
  {{- printf "%ssite = %s" $shared (toJson $own.site) | nindent 2 }}
{{- end -}}
{{- else }}
violet.toml: |
  {{- trim $shared | nindent 2 }}
{{- end -}}
{{- end -}}
