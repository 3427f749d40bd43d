{{- /*
A rollback runs the hooks that were rendered for its target, and `helm template` knows no installed release. In both cases
the script decides whether the cluster shrinks. Other upgrades run the jobs only if it does.
*/}}
{{- $brokers := int .Values.brokers.replicas }}
{{- $controllers := include "milena.controllerCount" . | int }}
{{- $installed := include "milena.installed" . | fromJson }}
{{- $mayShrink := or (not $installed) (lt $brokers (int $installed.brokers)) (lt $controllers (int $installed.controllers)) }}
{{- $sources := omit (include "milena.volumeSources" . | fromYaml) "external" "users" }}
{{- /* Argo CD also runs the first job before the first sync, when none of these exists. */}}
{{- range omit $sources "run" "signer" }}
{{- $_ := set (values . | first) "optional" true }}
{{- end }}
{{- range $when, $step := dict "pre" "drain" "post" "unregister" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "milena.metadata" (list $ (print "-" $step)) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $when }}-rollback{{ if $mayShrink }},{{ $when }}-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- if eq $step "drain" }}
  backoffLimit: 0
  {{- else }}
  # Pods restart meanwhile, so it has the default retries.
  activeDeadlineSeconds: 3600
  {{- end }}
  template:
    {{- include "milena.pod" (list $ "scale-down" $.Values.scaleDown) | nindent 4 }}
      restartPolicy: Never
      automountServiceAccountToken: false
      {{- if $sources.ca }}
      initContainers:
        {{- include "milena.prepareClient" (list $ $.Values.scaleDown $sources) | nindent 8 }}
      {{- end }}
      containers:
        - name: {{ $step }}
          command: [bash, -c, '[[ ! -e $0 ]] || exec bash "$0" "$@"', /mnt/milena/chart/scale-down.sh]
          args:
            - {{ $step }}
            - {{ quote $brokers }}
            - {{ quote $controllers }}
            {{- with $.Values.scaleDown.throttle }}
            - --throttle={{ int64 . }}
            {{- end }}
          {{- include "milena.container" (list $ $.Values.scaleDown) | nindent 10 }}
            - {name: FIXED, value: {{ include "milena.fixed" $ }}}
          volumeMounts:
            {{- include "milena.mounts" $sources | trim | nindent 12 }}
      volumes:
        {{- include "milena.volumes" $sources | trim | nindent 8 }}
{{- end }}
