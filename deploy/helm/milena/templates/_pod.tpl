{{/* The start of a pod template, up to the common fields of its spec. Takes the root, the component and its values. */}}
{{- define "milena.pod" -}}
{{- $ := first . }}
{{- $values := last . }}
{{- $labels := set (include "milena.selector" $ | fromYaml) "app.kubernetes.io/component" (index . 1) }}
{{- $checksum := dict "checksum/scripts" (($.Files.Glob "scripts/*").AsConfig | sha256sum) -}}
metadata:
  labels: {{- merge $labels (default dict $values.podLabels) | toYaml | nindent 4 }}
  annotations: {{- merge $checksum (default dict $values.podAnnotations) | toYaml | nindent 4 }}
spec:
  {{- /* A service named kafka would add KAFKA_* variables, which are settings. */}}
  enableServiceLinks: false
  securityContext: {{- toYaml $.Values.podSecurityContext | nindent 4 }}
  {{- with $.Values.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ quote . }}
    {{- end }}
  {{- end }}
  {{- range $key, $value := pick $values "nodeSelector" "affinity" "tolerations" "topologySpreadConstraints" "priorityClassName" }}
  {{- if $value }}
  {{- dict $key $value | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
{{- end }}

{{- define "milena.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The common fields of a container. The last is `env`, which the caller can continue. Takes the root and the values. */}}
{{- define "milena.container" -}}
{{- $ := first . -}}
image: {{ (last .).image | default (include "milena.image" $) | quote }}
imagePullPolicy: {{ $.Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
resources: {{- toYaml (last .).resources | nindent 2 }}
env:
  - name: POD
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  - {name: RELEASE, value: {{ include "milena.name" $ | quote }}}
  - {name: NAMESPACE, value: {{ quote $.Release.Namespace }}}
  - {name: FIRST_CONTROLLER_ID, value: {{ include "milena.firstControllerId" $ | quote }}}
  - {name: EXTRA_AUTHORITIES, value: {{ include "milena.literal" $.Values.tls.extraAuthorities }}}
  - {name: XDG_CONFIG_HOME, value: /mnt/milena/run}
  - {name: TMPDIR, value: /mnt/milena/run}
{{- end }}

{{/* The sources of the chart's own volumes, by their directory in /mnt/milena. Unused ones are absent. */}}
{{- define "milena.volumeSources" -}}
chart: {configMap: {name: {{ include "milena.name" $ }}-chart}}
run: {emptyDir: {medium: Memory, sizeLimit: 16Mi}}
{{- if .Values.tls.enabled }}
{{- with include "milena.nodeSecret" . }}
node: {secret: {secretName: {{ quote . }}}}
trust: {secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}}
{{- else }}
ca: {secret: {secretName: {{ include "milena.caSecret" . | quote }}}}
signer: {emptyDir: {medium: Memory, sizeLimit: 1Mi}}
trust: {secret: {secretName: {{ include "milena.caSecret" . | quote }}, items: [{key: tls.crt, path: ca.crt}]}}
{{- end }}
{{- end }}
{{- if and .Values.external.enabled .Values.external.tlsSecret }}
external: {secret: {secretName: {{ quote .Values.external.tlsSecret }}}}
{{- end }}
{{- if .Values.auth.enabled }}
users: {secret: {secretName: {{ include "milena.usersSecret" . | quote }}}}
{{- end }}
{{- end }}

{{/* The source of a volume with one key of a Secret. Takes the names of both. */}}
{{- define "milena.secretKey" -}}
secret: {secretName: {{ first . | quote }}, items: [{key: {{ last . }}, path: {{ last . }}}]}
{{- end }}

{{/* These take a selection of milena.volumeSources. */}}
{{- define "milena.volumes" -}}
{{- range $name, $source := . }}
- name: milena-{{ $name }}
  {{- toYaml $source | nindent 2 }}
{{- end }}
{{- end }}

{{/* For a container that signs no certificate, and so must not read the authority's key. */}}
{{- define "milena.mounts" -}}
{{ include "milena.mountAll" (omit . "ca" "signer") }}
{{- end }}

{{- define "milena.signerMounts" -}}
{{ include "milena.mountAll" (pick . "chart" "run" "ca" "signer") }}
{{- end }}

{{- define "milena.mountAll" -}}
{{- range $name, $_ := . }}
- {name: milena-{{ $name }}, mountPath: /mnt/milena/{{ $name }}}
{{- end }}
{{- end }}
