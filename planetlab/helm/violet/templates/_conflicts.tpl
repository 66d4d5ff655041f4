{{/*
Combinations of settings on which every pod would exit, or the cluster stop serving at each restart.
k8s-check compares the verdicts with those of a node.
*/}}
{{- define "violet.checkMode" -}}
{{- $is := dict -}}
{{- range $name, $value := .Values.settings -}}
{{- $_ := set $is (printf "%s=%v" $name $value) true -}}
{{- end -}}
{{- $backups := int .Values.settings.backups -}}
{{- $strict := include "violet.strict" . -}}
{{- $mode := ternary "settings.backups" "settings.consistency=strict" (lt 0 $backups) -}}
{{- $evicts := hasKey $is "when-full=evict" -}}
{{- $onDisk := hasKey $is "values=disk" -}}
{{- $diskMib := get .Values.settings "disk-mib" | int -}}

{{- if $backups -}}
  {{- if hasKey $is "consistency=available" -}}
    {{- fail "settings.backups implies strict mode; remove settings.consistency" -}}
  {{- else if not (hasKey $is "replicas=1") -}}
    {{- fail "settings.backups takes the place of copies in memory; set settings.replicas=1" -}}
  {{- else if $onDisk -}}
    {{- fail "settings.backups does not allow settings.values=disk" -}}
  {{- else if and $diskMib (lt $diskMib 32) -}}
    {{- fail "with settings.backups, settings.disk-mib must be 0 or at least 32" -}}
  {{- end -}}
  {{- $nodes := include "violet.nodes" . | int -}}
  {{- if lt $nodes (add $backups 2) -}}
    {{- $count := ternary "wideArea.hosts" "replicaCount" .Values.wideArea.enabled -}}
    {{- fail (printf "settings.backups=%d needs %d nodes to keep serving while one restarts, but %s gives %d" $backups (add $backups 2) $count $nodes) -}}
  {{- end -}}
{{- else if and $diskMib (not $onDisk) -}}
  {{- fail "settings.disk-mib needs settings.values=disk or settings.backups" -}}
{{- end -}}

{{- if $strict -}}
  {{- $refused := list "when-full=evict" "write-rule=quorum" "write-rule=one" "read-rule=quorum" "fan-out=all" "fan-out=1" -}}
  {{- range concat $refused (list "memcached-flush=on" "memcached-flush=true" "memcached-order=barriers" "memcached-order=per-key") -}}
    {{- if hasKey $is . -}}
      {{- fail (printf "%s does not allow settings.%s" $mode .) -}}
    {{- end -}}
  {{- end -}}
  {{- if (.Values.memcached).allowFlush -}}
    {{- fail (printf "%s does not allow memcached.allowFlush" $mode) -}}
  {{- end -}}
{{- end -}}

{{- if and $evicts $onDisk -}}
  {{- fail "settings.when-full=evict does not allow settings.values=disk" -}}
{{- end -}}

{{- if include "violet.diskless" . -}}
  {{- if $strict -}}
    {{- fail (printf "%s needs a volume; remove persistence.enabled=false" $mode) -}}
  {{- end -}}
  {{- range list "durability=sync" "values=disk" -}}
    {{- if hasKey $is . -}}
      {{- fail (printf "settings.%s needs a volume; remove persistence.enabled=false" .) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Keys, logins and TLS files that lack what they depend on, or name a Secret that is not mounted. */}}
{{- define "violet.checkFiles" -}}
{{- $has := dict "memcached.enabled" (.Values.memcached).enabled "security.clientKeySecret" (include "violet.clientKeySecret" .) -}}
{{- range $name, $value := .Values.settings -}}
  {{- $_ := set $has (print "settings." $name) (not (has $value (list "" "off"))) -}}
  {{- $secret := regexFind "^/etc/violet/secrets/[^/]+/" (toString $value) | base -}}
  {{- if and (ne $secret ".") (not (has $secret ($.Values.security.extraSecrets | default list))) (not $.Values.extraVolumeMounts) -}}
    {{- fail (printf "settings.%s names the Secret %s; add it to security.extraSecrets" $name $secret) -}}
  {{- end -}}
{{- end -}}
{{- if (.Values.backup).enabled -}}
  {{- $_ := set $has "settings.backup-key-file" true -}}
{{- end -}}

{{- $needs := dict
  "tls-cert-file" (list "settings.tls-key-file")
  "tls-key-file" (list "settings.tls-cert-file")
  "tls-client-ca-file" (list "settings.tls-cert-file")
  "admin-tls" (list "settings.tls-cert-file")
  "memcached-tls" (list "settings.tls-cert-file" "memcached.enabled")
  "memcached-auth-file" (list "memcached.enabled")
  "memcached-read-only-auth-file" (list "settings.memcached-auth-file")
  "read-only-key-file" (list "security.clientKeySecret")
  "accepted-client-key-file" (list "security.clientKeySecret")
  "accepted-read-only-key-file" (list "settings.read-only-key-file")
  "accepted-backup-key-file" (list "settings.backup-key-file") -}}
{{- range $name, $others := $needs -}}
  {{- range $others -}}
    {{- if and (get $has (print "settings." $name)) (not (get $has .)) -}}
      {{- fail (printf "settings.%s needs %s" $name .) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if and (get $has "settings.tls-cert-file") (not (get $has "settings.admin-tls")) (not (get $has "settings.memcached-tls")) -}}
  {{- fail "settings.tls-cert-file needs settings.admin-tls or settings.memcached-tls" -}}
{{- end -}}
{{- if and (get $has "settings.tls-client-ca-file") (eq (get .Values.settings "memcached-tls") "accept") (not (get $has "settings.memcached-auth-file")) -}}
  {{- fail "with settings.memcached-tls=accept, plaintext clients would bypass settings.tls-client-ca-file; use require, or set settings.memcached-auth-file" -}}
{{- end -}}
{{- end -}}
