{{/* The settings that `config` can override. */}}
{{- define "milena.defaultSettings" -}}
{{- $factor := min 3 $.Values.brokers.replicas }}
{{- range list "offsets.topic" "transaction.state.log" "share.coordinator.state.topic" }}
{{ . }}.replication.factor: {{ $factor }}
{{- end }}
{{- if eq (int $factor) 3 }}
default.replication.factor: 3
min.insync.replicas: 2
{{- end }}
{{- /* After an outage, pods that took turns in CrashLoopBackOff would not form a majority. */}}
initial.broker.registration.timeout.ms: 3600000
{{- if ($.Values.relay).enabled }}
milena.log.relay.enable: true
replica.selector.class: org.apache.kafka.common.replica.RackAwareReplicaSelector
{{- end }}
{{- if ($.Values.rest).enabled }}
milena.console.allowed.hosts: {{ include "milena.serviceHosts" (list $ "") | replace " " "," }}
{{- end }}
{{- if $.Values.tls.enabled }}
ssl.allow.san.changes: true
{{- end }}
{{- if $.Values.auth.enabled }}
sasl.enabled.mechanisms: SCRAM-SHA-512,SCRAM-SHA-256
{{- if $.Values.registry.enabled }}
{{- /* The commands in a node's pod have a certificate, but no password. */}}
listener.name.https.ssl.client.auth: requested
{{- end }}
{{- end }}
{{- end }}

{{/* The settings that the chart depends on. Takes the root, the component and its values. */}}
{{- define "milena.requiredSettings" -}}
{{- $ := first . }}
{{- $isBroker := eq (index . 1) "broker" }}
{{- $client := include "milena.clientProtocol" $ }}
{{- $node := trimPrefix "SASL_" $client }}
log.dirs: {{ range $i, $name := keys (last .).volumes | sortAlpha }}{{ if $i }},{{ end }}/mnt/milena/volumes/{{ $name }}/logs{{ end }}
metadata.log.dir: /mnt/milena/volumes/data/logs
controller.quorum.bootstrap.servers: {{ include "milena.controllers" $ }}
controller.listener.names: CONTROLLER
inter.broker.listener.name: INTERNAL
listener.security.protocol.map: INTERNAL:{{ $node }},CONTROLLER:{{ $node }},CLIENT:{{ $client }},EXTERNAL:{{ $client }}
{{- if $isBroker }}{{ include "milena.listenerProtocols" $ }}{{ end }}
milena.metrics.listener: http://:9404
{{- if $.Values.tls.enabled }}
ssl.keystore.type: PEM
ssl.keystore.location: /mnt/milena/run/node.pem
ssl.truststore.type: PEM
ssl.truststore.location: /mnt/milena/run/ca.crt
{{- end }}
{{- if $.Values.auth.enabled }}
authorizer.class.name: org.apache.kafka.metadata.authorizer.StandardAuthorizer
listener.name.controller.ssl.client.auth: required
{{- end }}
{{- if $.Values.tieredStorage.url }}
remote.log.storage.system.enable: true
{{- end }}
{{- if $isBroker }}
{{- if $.Values.auth.enabled }}
listener.name.internal.ssl.client.auth: required
{{- range $listener := ternary (list "client" "external") (list "client") $.Values.external.enabled }}
{{- include "milena.scramSettings" $listener }}
{{- end }}
{{- include "milena.listenerSettings" $ }}
{{- end }}
{{- if and $.Values.external.enabled $.Values.external.tlsSecret }}
listener.name.external.ssl.keystore.location: /mnt/milena/run/external.pem
{{- end }}
{{- with $.Values.tieredStorage.url }}
milena.remote.storage.url: {{ quote . }}
{{- end }}
{{- if $.Values.registry.enabled }}
milena.registry.listener: {{ ternary "https" "http" $.Values.tls.enabled }}://:8081
{{- end }}
{{- if ($.Values.rest).enabled }}
milena.rest.listener: {{ ternary "https" "http" $.Values.tls.enabled }}://:8082
{{- end }}
{{- end }}
{{- end }}

{{/*
The arguments of a node. Unlike a ConfigMap, they change one pod at a time, so a wrong setting stops only one node.
Takes the root, the component and its values.
*/}}
{{- define "milena.arguments" -}}
{{- $ := first . }}
{{- $required := include "milena.requiredSettings" . | fromYaml }}
{{- $reserved := list "node.id" "broker.id" "process.roles" "listeners" "advertised.listeners" "log.dir" "super.users" }}
{{- $reserved = concat $reserved (keys $required) (list "controller.quorum.voters" "controller.quorum.auto.join.enable") }}
{{- $settings := merge (include "milena.defaultSettings" $ | fromYaml) $required }}
{{- range $key, $value := $.Values.config }}
{{- if or (has $key $reserved) (and $.Values.rack.enabled (eq $key "broker.rack")) }}
{{- fail (printf "config: the chart sets %s from its other values" $key) }}
{{- else if not (kindIs "invalid" $value) }}
{{- $_ := set $settings $key $value }}
{{- end }}
{{- end }}
{{- range $key, $value := $settings }}
{{- /* As JSON, a large number has no exponent. */}}
- {{ printf "--override=%s=%s" $key (kindIs "string" $value | ternary $value (toJson $value)) | include "milena.literal" }}
{{- end }}
{{- end }}
