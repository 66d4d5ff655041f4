apiVersion: v1
kind: Service
metadata:
  name: {{ include "violet.fullname" . }}-headless
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "violet.labels" . | nindent 4 }}
    app.kubernetes.io/component: members
spec:
  clusterIP: None
  # Nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "violet.selectorLabels" . | nindent 4 }}
  ports:
    - {name: violet-udp, port: {{ .Values.ports.violet }}, targetPort: violet-udp, protocol: UDP}
    - {name: violet-tcp, port: {{ .Values.ports.violet }}, targetPort: violet-tcp, protocol: TCP}
    - {name: admin, port: {{ .Values.ports.admin }}, targetPort: admin, protocol: TCP}
