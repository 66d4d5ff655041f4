{{- /* Rules across several values, which values.schema.json could not report clearly. */ -}}
{{- $nodes := ternary (len .Values.wideArea.hosts) (int .Values.replicaCount) .Values.wideArea.enabled -}}
{{- if and .Values.wideArea.enabled (not .Values.wideArea.hosts) -}}
{{- fail "wideArea.hosts is empty; list the Kubernetes nodes with their sites, as in values-wide-area.yaml" -}}
{{- end -}}
{{- if and .Values.wideArea.enabled (or .Values.affinity.nodeAffinity (hasKey .Values.settings "site")) -}}
{{- fail "wideArea.hosts selects the hosts and their sites; remove affinity.nodeAffinity and settings.site" -}}
{{- end -}}
{{- if gt (int .Values.bootstrapExpect) $nodes -}}
{{- fail (printf "bootstrapExpect is %v, but there are only %d nodes" .Values.bootstrapExpect $nodes) -}}
{{- end -}}
{{- if lt (int .Values.terminationGracePeriodSeconds) (add .Values.preStopSeconds 10) -}}
{{- fail "terminationGracePeriodSeconds must be at least preStopSeconds + 10, to allow for the final fsync" -}}
{{- end -}}
{{- range list "listen" "advertise" "admin" "memcached" "servers" "data" "node-id" "bootstrap-expect" "after-leave" "allow-clients" "cluster-key-file" "client-key-file" "admin-token-file" -}}
{{- if hasKey $.Values.settings . -}}
{{- fail (printf "settings.%s is set by the chart; see values.yaml for the value that controls it" .) -}}
{{- end -}}
{{- end -}}
{{- $settings := .Values.settings -}}
{{- $encryptsClients := eq (get $settings "client-encryption") "require" -}}
{{- if and $encryptsClients (not .Values.security.clientKeySecret) -}}
{{- fail "settings.client-encryption=require needs security.clientKeySecret" -}}
{{- end -}}
{{- if .Values.serviceMonitor.enabled -}}
{{- if and (eq (get $settings "admin-tls") "require") (not .Values.serviceMonitor.tlsConfig) -}}
{{- fail "settings.admin-tls=require needs serviceMonitor.tlsConfig, with the CA and a serverName from the certificate" -}}
{{- end -}}
{{- if and .Values.serviceMonitor.tlsConfig (not (include "violet.adminTls" .)) -}}
{{- fail "serviceMonitor.tlsConfig needs settings.admin-tls" -}}
{{- end -}}
{{- end -}}
{{- if (.Values.memcached).enabled -}}
{{- $requiresTls := eq (get $settings "memcached-tls") "require" -}}
{{- $authenticates := or (get $settings "memcached-auth-file") (and $requiresTls (get $settings "tls-client-ca-file")) -}}
{{- if and .Values.security.clientKeySecret (not $authenticates) -}}
{{- fail "the memcached port would bypass security.clientKeySecret; set settings.memcached-auth-file, or settings.memcached-tls=require with settings.tls-client-ca-file" -}}
{{- end -}}
{{- if and $encryptsClients (not $requiresTls) -}}
{{- fail "the memcached port would bypass settings.client-encryption=require; set settings.memcached-tls=require" -}}
{{- end -}}
{{- if has (int .Values.memcached.port) (list (int .Values.ports.violet) (int .Values.ports.admin)) -}}
{{- fail "memcached.port must differ from ports.violet and ports.admin" -}}
{{- end -}}
{{- end -}}
{{- if .Values.testClient.enabled -}}
{{- if .Values.security.clientKeySecret -}}
{{- fail "the test client cannot use a client key; unset security.clientKeySecret or testClient.enabled" -}}
{{- end -}}
{{- if and (has (toString (get .Values.settings "verify-source")) (list "on" "true")) (not .Values.security.allowClients) -}}
{{- fail "the test client cannot pass verify-source; list its network and those of your clients in security.allowClients" -}}
{{- end -}}
{{- end -}}
