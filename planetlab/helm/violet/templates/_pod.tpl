{{/* The pod template of the StatefulSet and of the DaemonSet. Nothing in it may depend on replicaCount. */}}
{{- define "violet.pod" -}}
{{- $wide := .Values.wideArea.enabled -}}
{{- $diskless := include "violet.diskless" . -}}
{{- $clientKeySecret := include "violet.clientKeySecret" . -}}
{{- $scheme := empty (include "violet.adminTls" .) | ternary "" ", scheme: HTTPS" -}}
metadata:
  labels:
    {{- toYaml (merge (include "violet.selectorLabels" . | fromYaml) .Values.podLabels) | nindent 4 }}
  annotations:
    checksum/config: {{ include "violet.configFiles" . | sha256sum }}
    {{- with .Values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- include "violet.podBasics" . | nindent 2 }}
  terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
  {{- with .Values.priorityClassName }}
  priorityClassName: {{ . }}
  {{- end }}
  {{- with .Values.nodeSelector }}
  nodeSelector:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- include (ternary "violet.hostPlacement" "violet.spreadPlacement" $wide) . | trim | nindent 2 }}
  containers:
    - name: violet
      image: {{ include "violet.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [violet, serve]
      args:
        {{- include "violet.args" . | nindent 8 }}
      env:
        {{- include "violet.env" . | nindent 8 }}
      ports:
        - {name: violet-udp, containerPort: {{ .Values.ports.violet }}, protocol: UDP}
        - {name: violet-tcp, containerPort: {{ .Values.ports.violet }}, protocol: TCP}
        - {name: admin, containerPort: {{ .Values.ports.admin }}, protocol: TCP}
        {{- if (.Values.memcached).enabled }}
        - {name: memcached, containerPort: {{ .Values.memcached.port }}, protocol: TCP}
        {{- end }}
      startupProbe:
        httpGet: {path: /healthz, port: admin{{ $scheme }}}
        {{- toYaml .Values.startupProbe | nindent 8 }}
      livenessProbe:
        httpGet: {path: /healthz, port: admin{{ $scheme }}}
        {{- toYaml .Values.livenessProbe | nindent 8 }}
      readinessProbe:
        httpGet: {path: /readyz, port: admin{{ $scheme }}}
        {{- toYaml .Values.readinessProbe | nindent 8 }}
      {{- with .Values.preStopSeconds }}
      lifecycle:
        preStop:
          sleep: {seconds: {{ . }}}
      {{- end }}
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      securityContext:
        {{- toYaml .Values.securityContext | nindent 8 }}
      terminationMessagePolicy: FallbackToLogsOnError
      volumeMounts:
        {{- if not $diskless }}
        - {name: data, mountPath: /var/lib/violet}
        {{- end }}
        - {name: keys, mountPath: /etc/violet/keys, readOnly: true}
        {{- if $clientKeySecret }}
        - {name: client-key, mountPath: /etc/violet/client, readOnly: true}
        {{- end }}
        {{- range $index, $name := .Values.security.extraSecrets }}
        {{- /* No subPath: the kubelet would not update the files, which the node reloads. */}}
        - {name: extra-secret-{{ $index }}, mountPath: /etc/violet/secrets/{{ $name }}, readOnly: true}
        {{- end }}
        {{- if $wide }}
        # The downward API cannot read node labels, so each host mounts its own file, which holds its site.
        - {name: config, mountPath: /etc/violet/config/violet.toml, subPathExpr: $(NODE_NAME).toml, readOnly: true}
        {{- else }}
        - {name: config, mountPath: /etc/violet/config, readOnly: true}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    - name: config
      configMap:
        name: {{ include "violet.fullname" . }}
    # Mode 0440: the files belong to root, and the node reads them through fsGroup.
    - name: keys
      secret:
        secretName: {{ include "violet.secretName" . }}
        defaultMode: 288
    {{- with $clientKeySecret }}
    - name: client-key
      secret:
        secretName: {{ . }}
        defaultMode: 288
    {{- end }}
    {{- range $index, $name := .Values.security.extraSecrets }}
    - name: extra-secret-{{ $index }}
      secret:
        secretName: {{ quote $name }}
        defaultMode: 288
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- if and $wide (not $diskless) .Values.wideArea.hostPath }}
    - name: data
      hostPath:
        path: {{ .Values.wideArea.hostPath | quote }}
        type: Directory
    {{- else if and $wide (not $diskless) }}
    - name: data
      emptyDir: {}
    {{- end }}
{{- end -}}

{{/* What the server's pods share with those of the Jobs. */}}
{{- define "violet.podBasics" -}}
automountServiceAccountToken: false
# Service links such as VIOLET_PORT would be read as settings.
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "violet.args" -}}
{{- $wide := .Values.wideArea.enabled -}}
- --config=/etc/violet/config/violet.toml
- --listen=$(POD_IP):{{ .Values.ports.violet }}
{{- /* kubectl port-forward connects to the pod's loopback address. On a host, only its own address is bound. */}}
- --admin={{ ternary "$(POD_IP)" "0.0.0.0" $wide }}:{{ .Values.ports.admin }}
- --admin-token-file=/etc/violet/keys/admin.token
{{- if (.Values.memcached).enabled }}
- --memcached={{ ternary "$(POD_IP)" "0.0.0.0" $wide }}:{{ .Values.memcached.port }}
{{- end }}
- --servers={{ include "violet.seeds" . }}
{{- if (.Values.backup).enabled }}
- --backup-key-file=/etc/violet/keys/backup.key
{{- end }}
{{- if include "violet.diskless" . }}
{{- /* This overrides the image's VIOLET_DATA. */}}
- --data=
{{- else }}
{{- /* The volume's root belongs to root and may hold lost+found, so the node creates its own directory. */}}
- --data=/var/lib/violet/data
{{- end }}
{{- /* A process that exited after its leave would be restarted, and would join again. */}}
- --after-leave=wait
{{- if .Values.nodeIdFromName }}
- --node-id={{ ternary "$(NODE_NAME)" "$(POD_NAME)" $wide }}
{{- end }}
{{- if include "violet.allowsAny" . }}
- --allow-clients=any
{{- else if .Values.security.allowClients }}
{{- /* The pod's own address admits commands run with kubectl exec. */}}
- --allow-clients=$(POD_IP),{{ join "," .Values.security.allowClients }}
{{- end }}
{{- end -}}

{{- define "violet.env" -}}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: NODE_NAME
  valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
{{- if and .Values.siteFromZone (not .Values.wideArea.enabled) (not (hasKey .Values.settings "site")) }}
- name: VIOLET_SITE
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
{{- end }}
# A reference, so that scaling leaves the pod template unchanged and restarts no pod.
- name: VIOLET_BOOTSTRAP_EXPECT
  valueFrom:
    configMapKeyRef:
      name: {{ include "violet.fullname" . }}
      key: bootstrap-expect
# violet-client reads the rest too, so under kubectl exec it addresses this node with the keys. The node's --servers overrides this list.
- name: VIOLET_SERVERS
  value: $(POD_IP):{{ .Values.ports.violet }}
- name: VIOLET_CLUSTER_KEY_FILE
  value: /etc/violet/keys/cluster.key
{{- if include "violet.clientKeySecret" . }}
- name: VIOLET_CLIENT_KEY_FILE
  value: /etc/violet/client/client.key
{{- end }}
{{- if eq (get .Values.settings "client-encryption") "require" }}
- name: VIOLET_ENCRYPT
  value: "1"
{{- end }}
{{- end -}}

{{- define "violet.spreadPlacement" -}}
{{- $selector := dict "matchLabels" (include "violet.selectorLabels" . | fromYaml) }}
{{- $sameHost := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
{{- $apart := dict }}
{{- if eq .Values.spread.hosts "Required" }}
{{- $apart = dict "podAntiAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $sameHost)) }}
{{- else if eq .Values.spread.hosts "Preferred" }}
{{- $term := dict "weight" 100 "podAffinityTerm" $sameHost }}
{{- $apart = dict "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list $term)) }}
{{- end }}
{{- with merge (deepCopy .Values.affinity) $apart }}
affinity:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- if ne .Values.spread.zones "Disabled" }}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (eq .Values.spread.zones "Required") }}
    labelSelector:
      {{- toYaml $selector | nindent 6 }}
{{- end }}
{{- end -}}

{{- define "violet.hostPlacement" -}}
hostNetwork: true
dnsPolicy: ClusterFirstWithHostNet
affinity:
  {{- with omit .Values.affinity "nodeAffinity" }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        {{- range $host, $_ := .Values.wideArea.hosts }}
        - matchFields:
            - {key: metadata.name, operator: In, values: [{{ quote $host }}]}
        {{- end }}
{{- end -}}
