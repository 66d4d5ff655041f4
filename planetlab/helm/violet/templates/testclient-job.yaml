{{- if .Values.testClient.enabled }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "violet.fullname" . }}-testclient
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "violet.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  # A failed run is a result, and must not be replaced by a retry.
  backoffLimit: 0
  activeDeadlineSeconds: {{ int .Values.testClient.activeDeadlineSeconds }}
  ttlSecondsAfterFinished: {{ int .Values.testClient.ttlSecondsAfterFinished }}
  template:
    metadata:
      labels:
        {{- include "violet.clusterLabels" . | nindent 8 }}
        app.kubernetes.io/component: testclient
    spec:
      {{- include "violet.podBasics" . | nindent 6 }}
      restartPolicy: Never
      {{- with .Values.testClient.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: testclient
          image: {{ include "violet.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [violet-testclient]
          args:
            {{- toYaml .Values.testClient.args | nindent 12 }}
            - --servers={{ include "violet.seeds" . }}
            - --json=/dev/stdout
          resources:
            {{- toYaml .Values.testClient.resources | nindent 12 }}
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
{{- end }}
