{{- /*
A Secret is generated once. As a hook it is not part of the release, so no upgrade, rollback or uninstall changes it.
`helm template` cannot see whether one exists, so it generates none: each output would replace the authority and the password.
*/}}
{{- $suffixes := list }}
{{- if and .Values.tls.enabled (not .Values.tls.caSecret) (not (include "milena.nodeSecret" .)) }}
{{- $suffixes = append $suffixes "-ca" }}
{{- end }}
{{- if and .Values.auth.enabled (not .Values.auth.usersSecret) }}
{{- $suffixes = append $suffixes "-users" }}
{{- end }}
{{- $isConnected := lookup "v1" "ServiceAccount" .Release.Namespace "" }}

{{- range $suffixes }}
{{- $name := print (include "milena.name" $) . }}
{{- if not $isConnected }}
---
# Only `helm install` generates the Secret {{ $name }}. Create it as in docs/operate/kubernetes.md, under "With helm template or Argo CD".
{{- else if not (lookup "v1" "Secret" $.Release.Namespace $name) }}
{{- if include "milena.installed" $ | fromJson }}
{{- fail (printf "the Secret %s is missing, and a new one would lock out nodes or clients: restore or create it" $name) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "milena.metadata" (list $ .) | nindent 2 }}
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
type: {{ eq . "-ca" | ternary "kubernetes.io/tls" "Opaque" }}
data:
  {{- if eq . "-ca" }}
  {{- $authority := genCA $name 3650 }}
  tls.crt: {{ b64enc $authority.Cert }}
  tls.key: {{ b64enc $authority.Key }}
  {{- else }}
  admin: {{ randAlphaNum 32 | b64enc }}
  {{- end }}
{{- end }}
{{- end }}
