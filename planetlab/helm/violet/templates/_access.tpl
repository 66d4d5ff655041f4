{{/* Who may send requests. A node on a pod's address starts only with a client key or a list of clients. */}}

{{- define "violet.generatedKeySecret" -}}
{{ include "violet.fullname" . }}-client-key
{{- end -}}

{{/* Not empty if the nodes admit every address. */}}
{{- define "violet.allowsAny" -}}
{{- if has "any" .Values.security.allowClients }}true{{ end -}}
{{- end -}}

{{/* Not empty if memcached clients need a password or a certificate. */}}
{{- define "violet.memcachedAuthenticates" -}}
{{- $hasCertificates := and (eq (get .Values.settings "memcached-tls") "require") (get .Values.settings "tls-client-ca-file") -}}
{{- if or (get .Values.settings "memcached-auth-file") $hasCertificates }}true{{ end -}}
{{- end -}}

{{/* Not empty if this cluster is installed already, and so may have clients. */}}
{{- define "violet.isInstalled" -}}
{{- $name := include "violet.fullname" . -}}
{{- $kind := ternary "DaemonSet" "StatefulSet" .Values.wideArea.enabled -}}
{{- if or (lookup "v1" "ConfigMap" .Release.Namespace $name) (lookup "apps/v1" $kind .Release.Namespace $name) }}true{{ end -}}
{{- end -}}

{{/*
Not empty if the client key is the chart's own. Only a new cluster gets one, because it would lock out existing clients.
It is then kept until its Secret is deleted or replaced, so that adding security.allowClients never widens access.
*/}}
{{- define "violet.hasGeneratedKey" -}}
{{- $name := include "violet.generatedKeySecret" . -}}
{{- $security := .Values.security -}}
{{- if eq ($security.clientKeySecret | default $name) $name -}}
  {{- $labels := dig "metadata" "labels" dict (lookup "v1" "Secret" .Release.Namespace $name) -}}
  {{- if eq (get $labels "app.kubernetes.io/component") "generated-client-key" -}}
    true
  {{- else if not (or $security.clientKeySecret $security.allowClients (include "violet.isInstalled" .)) -}}
    {{- /* `helm template` would change the key each time. With backup.restore it renders a Job for an installed release. */ -}}
    {{- if or (.Values.backup).restore (lookup "v1" "ConfigMap" .Release.Namespace "") }}true{{ end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* The Secret with the client key, or nothing if clients need no key. */}}
{{- define "violet.clientKeySecret" -}}
{{- if include "violet.hasGeneratedKey" . -}}
{{- include "violet.generatedKeySecret" . -}}
{{- else -}}
{{- .Values.security.clientKeySecret | default "" -}}
{{- end -}}
{{- end -}}

{{/* Refuses values with which the pods would not start, or with which the release's own clients could not get in. */}}
{{- define "violet.checkAccess" -}}
{{- $security := .Values.security -}}
{{- $secret := include "violet.clientKeySecret" . -}}
{{- $allowsAny := include "violet.allowsAny" . -}}
{{- $list := "set security.allowClients to the networks of your clients and pods, or to {any} to admit everyone" -}}
{{- /* How to do without the client key. */ -}}
{{- $keyless := list -}}
{{- if $security.clientKeySecret -}}
  {{- $keyless = append $keyless "unset security.clientKeySecret" -}}
{{- else if and $secret (include "violet.isInstalled" .) -}}
  {{- $keyless = append $keyless (printf "delete the Secret %s" $secret) -}}
{{- end -}}
{{- if not $security.allowClients -}}
  {{- $keyless = append $keyless "set security.allowClients" -}}
{{- end -}}

{{- if and $allowsAny (lt 1 (len $security.allowClients)) -}}
  {{- fail "security.allowClients: any admits everyone, so it must be the only entry" -}}
{{- end -}}

{{- if .Values.testClient.enabled -}}
  {{- if $secret -}}
    {{- fail (printf "the test client cannot use a client key; %s, or unset testClient.enabled" (join " and " $keyless)) -}}
  {{- end -}}
  {{- $verifies := has (toString (get .Values.settings "verify-source")) (list "on" "true") -}}
  {{- if and $verifies (or $allowsAny (not $security.allowClients)) -}}
    {{- fail "the test client cannot pass verify-source; list its network and those of your clients in security.allowClients" -}}
  {{- end -}}
{{- end -}}

{{- if and (.Values.memcached).enabled (not (include "violet.memcachedAuthenticates" .)) -}}
  {{- $login := "set settings.memcached-auth-file, or settings.memcached-tls=require with settings.tls-client-ca-file" -}}
  {{- if $secret -}}
    {{- $key := empty $security.clientKeySecret | ternary "the generated client key" "security.clientKeySecret" -}}
    {{- fail (printf "the memcached port would bypass %s; %s; or %s" $key $login (join " and " $keyless)) -}}
  {{- else if not $security.allowClients -}}
    {{- fail (printf "the memcached port has no login; %s" $list) -}}
  {{- end -}}
{{- end -}}

{{- if not (or $secret $security.allowClients) -}}
  {{- if include "violet.isInstalled" . -}}
    {{- fail (printf "the new pods would refuse to start, and a generated client key would lock out this release's clients; %s; or give all clients a key, and set security.clientKeySecret" $list) -}}
  {{- end -}}
  {{- fail (printf "helm template cannot keep a generated client key; set security.clientKeySecret; or %s" $list) -}}
{{- end -}}
{{- end -}}
