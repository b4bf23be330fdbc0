apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "nearstate.name" . }}
  labels: {{- include "nearstate.labels" . | nindent 4 }}
data:
  node.toml: |
    {{- include "nearstate.config" . | nindent 4 }}
