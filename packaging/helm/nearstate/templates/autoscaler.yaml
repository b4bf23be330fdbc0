{{- if .Values.autoscaling.enabled }}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ include "nearstate.name" . }}
  labels: {{- include "nearstate.labels" . | nindent 4 }}
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: StatefulSet
    name: {{ include "nearstate.name" . }}
  minReplicas: {{ .Values.autoscaling.minReplicas }}
  maxReplicas: {{ .Values.autoscaling.maxReplicas }}
  # Processor time says nothing about a packet thread that polls.
  metrics:
    - type: Pods
      pods:
        metric: { name: nearstate_pipe_busy_ratio }
        target: { type: AverageValue, averageValue: {{ .Values.autoscaling.targetBusyRatio }} }
  behavior:
    scaleUp:
      stabilizationWindowSeconds: 10
      policies: [{ type: Pods, value: 1, periodSeconds: 30 }]
    # The cluster must replace the replicas of one pod before the next one ends.
    scaleDown:
      stabilizationWindowSeconds: 300
      policies: [{ type: Pods, value: 1, periodSeconds: 300 }]
{{- end }}
