{{/* The container that renews a pod's certificate, if pods issue their own. Takes the root and the pod's volume sources. */}}
{{- define "milena.signer" -}}
{{- $ := first . }}
{{- /* A quota may require limits, and equal requests keep a pod in the class Guaranteed. */}}
{{- $size := dict "cpu" "20m" "memory" "32Mi" }}
{{- $resources := $.Values.tls.signerResources | default (dict "requests" $size "limits" $size) -}}
- name: signer
  command: [bash, /mnt/milena/chart/signer.sh]
  {{- include "milena.container" (list $ (dict "resources" $resources)) | nindent 2 }}
    - {name: MILENA_LOG_FORMAT, value: {{ $.Values.logFormat }}}
  volumeMounts:
    {{- include "milena.signerMounts" (last .) | trim | nindent 4 }}
{{- end }}

{{/*
The init container that issues the certificate of a pod that is only a client. A job may run before an upgrade, with the script
of an earlier chart, or before Argo CD's first sync, without any. Takes the root, the pod's values and its volume sources.
*/}}
{{- define "milena.prepareClient" -}}
- name: prepare
  command: [bash, -c, '[[ ! -e $0 ]] || exec bash "$0"', /mnt/milena/chart/prepare.sh]
  {{- include "milena.container" (initial .) | nindent 2 }}
    - {name: CERTIFICATE_HOSTS, value: {{ include "milena.name" (first .) | quote }}}
  volumeMounts:
    {{- include "milena.signerMounts" (last .) | trim | nindent 4 }}
{{- end }}
