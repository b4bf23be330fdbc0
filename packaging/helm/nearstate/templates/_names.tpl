{{/* The name of the cluster and of its objects. With the pod's number it must fit a node's name. */}}
{{- define "nearstate.name" -}}
{{- $name := contains .Chart.Name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) -}}
{{- $name | replace "." "-" | trunc 28 | trimSuffix "-" -}}
{{- end }}

{{- define "nearstate.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "nearstate.labels" -}}
{{ include "nearstate.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "nearstate.keySecret" -}}
{{ .Values.existingKeySecret | default (printf "%s-key" (include "nearstate.name" .)) }}
{{- end }}
