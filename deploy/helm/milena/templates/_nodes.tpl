{{/* The spec of a StatefulSet, without its update strategy. Takes the root and the component. */}}
{{- define "milena.nodes" -}}
{{- $ := first . }}
{{- $component := last . }}
{{- $isBroker := eq $component "broker" }}
{{- $selector := set (include "milena.selector" $ | fromYaml) "app.kubernetes.io/component" $component }}
{{- $hasRack := and $isBroker $.Values.rack.enabled }}
{{- $isExternal := and $isBroker $.Values.external.enabled }}
{{- $sources := include "milena.volumeSources" $ | fromYaml }}
{{- $sources = ternary $sources (omit $sources "external" "users") $isBroker }}
{{- $listeners := ternary $.Values.listeners dict $isBroker }}
{{- range $name, $listener := $listeners }}
{{- with (default $listener.oauth $listener.clientCertificates).caSecret }}
{{- $_ := set $sources (print "listener-" $name) (include "milena.secretKey" (list . "ca.crt") | fromYaml) }}
{{- end }}
{{- end }}
{{- $values := get $.Values (print $component "s") | deepCopy }}
{{- $spread := include "milena.spread" (list $ $component $selector) | fromYaml }}
{{- $preferred := "preferredDuringSchedulingIgnoredDuringExecution" }}
{{- $terms := append (dig "podAntiAffinity" $preferred list (default dict $values.affinity)) $spread.voters }}
{{- if not $values.topologySpreadConstraints }}
{{- $_ := set $values "topologySpreadConstraints" $spread.constraints }}
{{- $terms = append $terms $spread.zones }}
{{- end }}
{{- with compact $terms }}
{{- $_ := set $values "affinity" (merge (dict "podAntiAffinity" (dict $preferred .)) (default dict $values.affinity)) }}
{{- end }}
{{- $annotations := dict "kubectl.kubernetes.io/default-container" "kafka" }}
{{- /* A pod gets the role of a cloud only when it is created. */}}
{{- with $.Values.serviceAccount.annotations }}
{{- $_ := set $annotations "checksum/service-account" (toJson . | sha256sum) }}
{{- end }}
{{- $_ := set $values "podAnnotations" (merge (default dict $values.podAnnotations) $annotations) }}
serviceName: {{ include "milena.name" $ }}-nodes
replicas: {{ int $values.replicas }}
# The first node alone has no majority, so it would never be ready.
podManagementPolicy: Parallel
minReadySeconds: {{ int $.Values.minReadySeconds }}
persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
selector:
  matchLabels: {{- toYaml $selector | nindent 4 }}
template:
  {{- include "milena.pod" (list $ $component $values) | nindent 2 }}
    serviceAccountName: {{ include "milena.name" $ }}-node
    automountServiceAccountToken: {{ or $hasRack (and $isBroker (ne (include "milena.discovery" $) "")) }}
    terminationGracePeriodSeconds: {{ int $.Values.terminationGracePeriodSeconds }}
    initContainers:
      - name: prepare
        command: [bash, /mnt/milena/chart/prepare.sh]
        {{- include "milena.container" (list $ $values) | nindent 8 }}
          - name: NODE
            valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          - {name: MILENA_LOG_FORMAT, value: {{ $.Values.logFormat }}}
          - {name: CERTIFICATE_HOSTS, value: {{ include "milena.certificateHosts" $ | quote }}}
          {{- if $hasRack }}
          - {name: RACK_LABEL, value: {{ quote $.Values.rack.nodeLabel }}}
          {{- end }}
          {{- with and $isExternal $.Values.external }}
          - {name: EXTERNAL_TYPE, value: {{ .type }}}
          - {name: EXTERNAL_PORT, value: {{ eq .type "NodePort" | ternary .firstNodePort .port | int | quote }}}
          - {name: EXTERNAL_DOMAIN, value: {{ default "" .domain | quote }}}
          - {name: EXTERNAL_HOSTS, value: {{ join " " .hosts | quote }}}
          {{- if and (.bootstrap).enabled $.Values.tls.enabled }}
          - {name: BOOTSTRAP_HOST, value: {{ include "milena.bootstrapHost" $ | quote }}}
          {{- end }}
          {{- end }}
        volumeMounts:
          {{- include "milena.signerMounts" $sources | trim | nindent 10 }}
    containers:
      # Strimzi's dashboards select containers by this name.
      - name: kafka
        command: [bash, /mnt/milena/chart/node.sh]
        args:
          {{- include "milena.arguments" (list $ $component $values) | trim | nindent 10 }}
        {{- include "milena.container" (list $ $values) | nindent 8 }}
          - {name: COMPONENT, value: {{ $component }}}
          - {name: FIRST_ID, value: {{ ternary 0 (include "milena.firstControllerId" $) $isBroker | quote }}}
          {{- if $.Values.auth.enabled }}
          - {name: SUPER_USERS, value: {{ join ";" $.Values.auth.superUsers | include "milena.literal" }}}
          {{- end }}
          - {name: MILENA_LOG_FORMAT, value: {{ $.Values.logFormat }}}
          {{- if get (default dict $.Values.config) "min.insync.replicas" }}
          - {name: HAS_MIN_ISR, value: "true"}
          {{- end }}
          {{- if $listeners }}
          - {name: LISTENERS, value: {{ include "milena.listenerPorts" $ | trim | quote }}}
          {{- end }}
          {{- if $.Values.maintenance }}
          - {name: MAINTENANCE, value: "true"}
          {{- end }}
          {{- with $.Values.extraEnv }}
          {{- toYaml . | nindent 10 }}
          {{- end }}
        {{- with and $isBroker $.Values.tieredStorage.credentialsSecret }}
        envFrom:
          - secretRef: {name: {{ quote . }}}
        {{- end }}
        ports:
          - {name: metrics, containerPort: 9404}
          {{- if not (and $isBroker $.Values.controllers.separate) }}
          - {name: controller, containerPort: 9093}
          {{- end }}
          {{- if $isBroker }}
          - {name: internal, containerPort: 9091}
          - {name: kafka, containerPort: 9092}
          {{- end }}
          {{- if $isExternal }}
          - {name: external, containerPort: 9094}
          {{- end }}
          {{- if and $isBroker $.Values.registry.enabled }}
          - {name: registry, containerPort: 8081}
          {{- end }}
          {{- if and $isBroker ($.Values.rest).enabled }}
          - {name: rest, containerPort: 8082}
          {{- end }}
          {{- range $name, $_ := $listeners }}
          - {name: {{ quote $name }}, containerPort: {{ int .port }}}
          {{- end }}
        {{- if not $.Values.maintenance }}
        # It responds during log recovery and while the node waits for others, so no startup probe is needed.
        livenessProbe:
          httpGet: {path: /livez, port: 9404}
          timeoutSeconds: 5
          failureThreshold: 6
        {{- end }}
        # Updates and evictions wait until the last restarted node has caught up.
        readinessProbe:
          httpGet: {path: "/readyz?replicas=in-sync", port: 9404}
          {{- if not $isBroker }}
          # A broker knows when its peers have reached its new address. No node calls a controller before an election.
          initialDelaySeconds: {{ dig "dnsCacheSeconds" 30 $.Values.controllers | int }}
          {{- end }}
          periodSeconds: 5
          timeoutSeconds: 5
        volumeMounts:
          {{- include "milena.mounts" $sources | trim | nindent 10 }}
          {{- range $volume, $_ := $values.volumes }}
          - {name: {{ quote $volume }}, mountPath: /mnt/milena/volumes/{{ $volume }}}
          {{- end }}
          {{- with $.Values.extraVolumeMounts }}
          {{- toYaml . | nindent 10 }}
          {{- end }}
      {{- if $sources.ca }}
      {{- include "milena.signer" (list $ $sources) | nindent 6 }}
      {{- end }}
    volumes:
      {{- include "milena.volumes" $sources | trim | nindent 6 }}
      {{- with $.Values.extraVolumes }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
volumeClaimTemplates:
  {{- range $volume, $claim := $values.volumes }}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: {{ quote $volume }}
    spec:
      accessModes: [ReadWriteOnce]
      {{- with $claim.storageClass }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests: {storage: {{ $claim.size }}}
  {{- end }}
{{- end }}

{{/*
The default placement. It is a preference, because pods that share a machine may be bound to it by their volumes.
The scheduler skips a machine for all soft constraints if it lacks the label of one, so zones are an anti-affinity.
Takes the root, the component and its selector.
*/}}
{{- define "milena.spread" -}}
{{- $ := first . }}
{{- $component := index . 1 }}
{{- $pods := dict "matchLabels" (last .) | toJson }}
{{- $zone := quote $.Values.rack.nodeLabel }}
constraints:
  - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {{ $pods }}}
  {{- if $.Values.rack.enabled }}
  - {maxSkew: 1, topologyKey: {{ $zone }}, whenUnsatisfiable: DoNotSchedule, labelSelector: {{ $pods }}}
  {{- end }}
zones:
  weight: 100
  podAffinityTerm: {topologyKey: {{ $zone }}, labelSelector: {{ $pods }}}
{{- if eq (eq $component "controller") $.Values.controllers.separate }}
voters:
  weight: 100
  podAffinityTerm:
    topologyKey: kubernetes.io/hostname
    labelSelector:
      matchExpressions:
        - key: statefulset.kubernetes.io/pod-name
          operator: In
          values:
            {{- range include "milena.controllerCount" $ | int | until }}
            - {{ include "milena.name" $ }}-{{ $component }}-{{ . }}
            {{- end }}
{{- end }}
{{- end }}
