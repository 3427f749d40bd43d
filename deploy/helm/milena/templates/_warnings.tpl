{{/* The values that are valid but have no effect, one a line. */}}
{{- define "milena.warnings" -}}
{{- $values := .Values }}
{{- $external := $values.external }}
{{- $podKeys := "podAnnotations podLabels nodeSelector affinity tolerations topologySpreadConstraints priorityClassName resources.limits" }}

{{- /* Each row has a condition, whether it holds, a section of the values, and those of its keys that need the condition. */}}
{{- $rows := list
  (list "controllers.separate" $values.controllers.separate "controllers" (print $podKeys " volumes.data.storageClass volumes.data.size=5Gi resources.requests.cpu=100m resources.requests.memory=256Mi dnsCacheSeconds=30"))
  (list "tls.enabled" $values.tls.enabled "tls" "extraAuthorities")
  (list "certificates that the pods issue" (and $values.tls.enabled (not (include "milena.nodeSecret" .))) "tls" "signerResources")
  (list "auth.enabled" $values.auth.enabled "auth" "superUsers=[User:admin]")
  (list "external.enabled" $external.enabled "external" "type=LoadBalancer domain hosts tlsSecret annotations brokerAnnotations trafficPolicy=Cluster loadBalancerSourceRanges bootstrap.enabled registry.enabled")
  (list "an external LoadBalancer" (and $external.enabled (eq $external.type "LoadBalancer")) "external" "port=9094 loadBalancerClass")
  (list "an external NodePort" (and $external.enabled (eq $external.type "NodePort")) "external" "firstNodePort=30094 bootstrap.nodePort registry.nodePort=30081")
  (list "external.bootstrap.enabled" ($external.bootstrap).enabled "external.bootstrap" "host annotations nodePort")
  (list "tieredStorage.url" $values.tieredStorage.url "tieredStorage" "credentialsSecret")
  (list "registry.ingress.enabled" ($values.registry.ingress).enabled "registry.ingress" "className host tlsSecret annotations")
  (list "console.enabled" $values.console.enabled "console" (print $podKeys " readOnly allowedHosts oidc.listener"))
  (list "console.ingress.enabled" $values.console.ingress.enabled "console.ingress" "className tlsSecret annotations")
  (list "serviceMonitor.enabled" $values.serviceMonitor.enabled "serviceMonitor" "labels interval=30s")
  (list "networkPolicy.enabled" $values.networkPolicy.enabled "networkPolicy" "clients metrics")
  (list "rollout.enabled" (include "milena.hasRollout" .) "rollout" (print $podKeys " image"))
  (list "healing.enabled" ($values.healing).enabled "healing" (print $podKeys " after=30m throttle=50MB maxLost=1 crossRacks"))
}}
{{- range $row := $rows }}
{{- range splitList " " (last $row) }}
{{- /* A key's default follows it, unless that is empty. */}}
{{- $key := splitList "=" . }}
{{- $path := print (index $row 2) "." (first $key) }}
{{- $value := $values }}
{{- range splitList "." $path }}
{{- $value = get (default dict $value) . }}
{{- end }}
{{- if and (not (index $row 1)) $value (not (has (toString $value) (rest $key))) }}
{{ $path }} has no effect without {{ first $row }}.
{{- end }}
{{- end }}
{{- end }}

{{- if and (contains "/charts/" .Template.BasePath) (not $values.nameOverride) (not $values.fullnameOverride) }}
The service {{ .Release.Name }} replaces one of that name in the parent chart. Set fullnameOverride before the first install.
{{- end }}
{{- range $key, $own := dict "imageRegistry" "image.repository" "imagePullSecrets" "image.pullSecrets" "storageClass" "brokers.volumes" }}
{{- if get (default dict $values.global) $key }}
global.{{ $key }} has no effect on this chart, which has {{ $own }}.
{{- end }}
{{- end }}
{{- if and $external.domain (hasKey (default dict $external.annotations) "external-dns.alpha.kubernetes.io/hostname") }}
external.domain replaces the host name in external.annotations. For one address of all brokers, use external.bootstrap.
{{- end }}
{{- $voters := include "milena.controllerCount" . | int }}
{{- if not (has (int $values.controllers.replicas) (list 3 $voters)) }}
controllers.replicas is limited to the {{ $voters }} brokers without controllers.separate.
{{- end }}
{{- range $section := list "brokers" "controllers" "console" "rollout" "scaleDown" "healing" }}
{{- range list "name" "instance" "component" }}
{{- if hasKey (default dict (get $values $section | default dict).podLabels) (print "app.kubernetes.io/" .) }}
{{ $section }}.podLabels cannot change app.kubernetes.io/{{ . }}, which selects the pods.
{{- end }}
{{- end }}
{{- end }}

{{- $arguments := include "milena.arguments" (list . "broker" $values.brokers) | fromYamlArray }}
{{- range ternary (append $arguments "--override=super.users=") $arguments $values.auth.enabled }}
{{- $key := index (splitList "=" .) 1 }}
{{- $variable := $key | replace "_" "__" | replace "-" "___" | replace "." "_" | upper | print "KAFKA_" }}
{{- range $values.extraEnv }}
{{- if eq .name $variable }}
{{ $variable }} in extraEnv has no effect, because the chart or `config` sets {{ $key }}.
{{- end }}
{{- end }}
{{- end }}
{{- include "milena.upgradeWarnings" (list . $arguments) }}
{{- end }}

{{/* The changes that the installed cluster does not follow, or not at once. Takes the root and the brokers' arguments. */}}
{{- define "milena.upgradeWarnings" -}}
{{- $ := first . }}
{{- $arguments := last . }}
{{- range $component := include "milena.components" $ | splitList " " }}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace (print (include "milena.name" $) "-" $component) }}
{{- if and (include "milena.hasRollout" $) (lt (int .status.readyReplicas) (int .spec.replicas)) }}
Not all pods of {{ .metadata.name }} were ready before this upgrade. No ready pod gets the new values until they are.
{{- end }}
{{- $container := first .spec.template.spec.containers }}
{{- $isNew := and (include "milena.hasRollout" $) (eq $component "broker") (eq .spec.updateStrategy.type "RollingUpdate") }}
{{- if and $isNew (eq $container.image (($.Values.rollout).image | default (include "milena.image" $))) }}
No pod restarts if {{ $container.image }} is older than this chart. In that case, set a newer image.tag or rollout.image.
{{- end }}
{{- $before := $container.args }}
{{- range ternary $arguments list (eq $component "broker") }}
{{- $key := index (splitList "=" .) 1 }}
{{- if has . $before }}
{{- else if regexMatch `\.(topic|state\.log)\.(replication\.factor|num\.partitions|min\.isr|segment\.bytes)$` $key }}
{{ $key }} does not change an internal topic that exists.
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
