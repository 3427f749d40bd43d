{{- $controllers := include "milena.controllerCount" . | int }}
{{- $peers := list (include "milena.controllers" .) }}
{{- range untilStep (ternary 0 $controllers .Values.controllers.separate) (int .Values.brokers.replicas) 1 }}
{{- $peers = append $peers (printf "%s-broker-%d.%s:9091" (include "milena.name" $) . (include "milena.domain" $)) }}
{{- end -}}
# The scripts, and the layout of the cluster, with which the next upgrade compares its values.
{{- /* Helm prints no notes for a dependency, or under `helm template`. */}}
{{- range include "milena.warnings" . | splitList "\n" | compact }}
# WARNING: {{ . }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "milena.metadata" (list . "-chart") | nindent 2 }}
data:
  brokers: {{ int .Values.brokers.replicas | quote }}
  controllers: {{ quote $controllers }}
  peers: {{ join "," $peers }}
  volumes: {{ keys .Values.brokers.volumes | sortAlpha | join "," }}
  fixed: {{ include "milena.fixed" . }}
  {{- range $path, $_ := .Files.Glob "scripts/*" }}
  {{- /* Git on Windows may have added carriage returns. */}}
  {{ base $path }}: | {{- $.Files.Get $path | replace "\r" "" | trim | nindent 4 }}
  {{- end }}
