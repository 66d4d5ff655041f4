{{- with (.Values.backup).restore }}
{{- /* As part of a release, the Job would run again at later upgrades. Only `helm template` cannot look anything up. */}}
{{- if lookup "v1" "ConfigMap" $.Release.Namespace "" }}
{{- fail "backup.restore is only for helm template; see \"Back up and restore\" in docs/kubernetes.md" }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "violet.fullname" $ }}-restore
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "violet.labels" $ | nindent 4 }}
spec:
  # A second attempt would find the cluster no longer empty.
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "violet.clusterLabels" $ | nindent 8 }}
        app.kubernetes.io/component: restore
    spec:
      {{- include "violet.podBasics" $ | nindent 6 }}
      restartPolicy: Never
      {{- with $.Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: restore
          image: {{ include "violet.image" $ | quote }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          command: [violet-client]
          args:
            - {{ ternary "load" "restore" (hasSuffix ".jsonl" .) }}
            - /backups/{{ . }}
            - --servers={{ include "violet.seeds" $ }}
            - --cluster-key-file=/etc/violet/keys/cluster.key
            - --encrypt
          resources:
            {{- toYaml $.Values.backup.resources | nindent 12 }}
          securityContext:
            {{- toYaml $.Values.securityContext | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: backups, mountPath: /backups, readOnly: true}
            - {name: keys, mountPath: /etc/violet/keys, readOnly: true}
      volumes:
        - name: backups
          persistentVolumeClaim:
            claimName: {{ $.Values.backup.existingClaim | quote }}
        - name: keys
          secret:
            secretName: {{ include "violet.secretName" $ }}
            defaultMode: 288
            items:
              - {key: cluster.key, path: cluster.key}
{{- end }}
