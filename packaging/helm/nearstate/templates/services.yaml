# Gives each pod a name. Nodes become ready only after they have found each other.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "nearstate.name" . }}
  labels: {{- include "nearstate.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "nearstate.selector" . | nindent 4 }}
  ports:
    - { name: cluster, port: 7001, targetPort: cluster }
    - { name: metrics, port: 9464, targetPort: metrics }
{{- if .Values.api.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "nearstate.name" . }}-api
  labels: {{- include "nearstate.labels" . | nindent 4 }}
spec:
  type: {{ .Values.api.serviceType }}
  selector: {{- include "nearstate.selector" . | nindent 4 }}
  ports:
    - { name: https, port: 8443, targetPort: https }
{{- end }}
