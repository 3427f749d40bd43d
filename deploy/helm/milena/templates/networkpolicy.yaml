{{- if .Values.networkPolicy.enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "milena.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "milena.selector" . | nindent 6 }}
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [broker, controller]}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "milena.selector" . | nindent 14 }}
    - ports: [{port: 9092}, {port: 8081}{{ if (.Values.rest).enabled }}, {port: 8082}{{ end }}{{ range .Values.listeners }}, {port: {{ int .port }}}{{ end }}]
      {{- with .Values.networkPolicy.clients }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- /* The metrics have no login, and name the topics, groups and users that ACLs hide. */}}
    {{- if or .Values.networkPolicy.metrics (not .Values.auth.enabled) }}
    - ports: [{port: 9404}]
      {{- with .Values.networkPolicy.metrics }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- if .Values.external.enabled }}
    - ports:
        - {port: 9094}
        {{- if (.Values.external.registry).enabled }}
        - {port: 8081}
        {{- end }}
        {{- range .Values.listeners }}
        {{- if .external }}
        - {port: {{ int .port }}}
        {{- end }}
        {{- end }}
    {{- end }}
{{- with and .Values.console.enabled .Values.networkPolicy.clients }}
---
# Otherwise the console would be a way around the list of clients.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "milena.metadata" (list $ "-console") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "milena.selector" $ | nindent 6 }}
      app.kubernetes.io/component: console
  policyTypes: [Ingress]
  ingress:
    - from: {{- toYaml . | nindent 8 }}
{{- end }}
{{- end }}
