{{- if .Values.serviceMonitor.enabled }}
{{- $metadata := include "milena.metadata" (list . "") | fromYaml }}
{{- $_ := mergeOverwrite $metadata.labels (default dict .Values.serviceMonitor.labels) -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- toYaml $metadata | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "milena.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: metrics
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        # The rules of alerts.yaml take each job for one cluster.
        - {action: replace, targetLabel: job, replacement: {{ .Release.Namespace }}/{{ .Release.Name }}}
        # Strimzi's dashboards and alerts select by these.
        - {action: replace, targetLabel: strimzi_io_cluster, replacement: {{ quote .Release.Name }}}
        - {action: replace, targetLabel: strimzi_io_name, replacement: {{ .Release.Name }}-kafka}
        - {action: replace, targetLabel: kubernetes_pod_name, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
