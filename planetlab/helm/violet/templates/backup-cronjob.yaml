{{- if (.Values.backup).enabled }}
{{- /* A CronJob's name has at most 52 characters. */}}
{{- $name := printf "%s-backup" (include "violet.fullname" . | trunc 45 | trimSuffix "-") }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "violet.labels" . | nindent 4 }}
data:
  backup.sh: {{ .Files.Get "files/backup.sh" | toYaml | indent 2 | trim }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "violet.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  {{- with .Values.backup.timeZone }}
  timeZone: {{ quote . }}
  {{- end }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A pod that restarts during the copy fails an attempt.
      backoffLimit: 2
      activeDeadlineSeconds: {{ int .Values.backup.activeDeadlineSeconds }}
      template:
        metadata:
          labels:
            {{- include "violet.clusterLabels" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "violet.podBasics" . | nindent 10 }}
          restartPolicy: Never
          {{- with .Values.nodeSelector }}
          nodeSelector:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          initContainers:
            - name: shell
              image: {{ .Values.backup.shellImage | quote }}
              command: [/bin/busybox, sh, -c]
              args: [/bin/busybox cp /bin/busybox /tools/ && /tools/busybox --install -s /tools]
              resources:
                {{- toYaml .Values.backup.resources | nindent 16 }}
              securityContext:
                {{- toYaml .Values.securityContext | nindent 16 }}
              volumeMounts:
                - {name: tools, mountPath: /tools}
          containers:
            - name: backup
              image: {{ include "violet.image" . | quote }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              command: [/tools/sh, /etc/violet/script/backup.sh]
              args:
                - /backups/{{ include "violet.fullname" . }}
                - {{ int .Values.backup.keep | quote }}
                - snapshot
              env:
                - {name: PATH, value: "/usr/bin:/tools"}
                - {name: VIOLET_SERVERS, value: {{ include "violet.seeds" . | quote }}}
                - {name: VIOLET_BACKUP_KEY_FILE, value: /etc/violet/keys/backup.key}
              resources:
                {{- toYaml .Values.backup.resources | nindent 16 }}
              securityContext:
                {{- toYaml .Values.securityContext | nindent 16 }}
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: tools, mountPath: /tools, readOnly: true}
                - {name: script, mountPath: /etc/violet/script, readOnly: true}
                - {name: keys, mountPath: /etc/violet/keys, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: {{ .Values.backup.existingClaim | quote }}
            - name: tools
              emptyDir: {}
            - name: script
              configMap:
                name: {{ $name }}
            # The Job gets neither the cluster key nor the admin token.
            - name: keys
              secret:
                secretName: {{ include "violet.secretName" . }}
                defaultMode: 288
                items:
                  - {key: backup.key, path: backup.key}
{{- end }}
