{{- if not .Values.existingKeySecret }}
{{- $name := include "nearstate.keySecret" . }}
{{- $drawn := printf "nearstate-key-1 %s\n" (randBytes 32 | sha256sum) | b64enc }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "nearstate.labels" . | nindent 4 }}
data:
  {{- /* An upgrade keeps the key: restarted nodes could not reach the others with a new one. */}}
  cluster.key: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "cluster.key" $drawn }}
{{- end }}
