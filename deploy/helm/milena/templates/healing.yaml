{{- if (.Values.healing).enabled }}
{{- $healing := deepCopy .Values.healing }}
{{- $selector := set (include "milena.selector" . | fromYaml) "app.kubernetes.io/component" "healing" }}
{{- $sources := omit (include "milena.volumeSources" . | fromYaml) "external" "users" }}
{{- $_ := set $healing "resources" ($healing.resources | default (dict "requests" (dict "cpu" "50m" "memory" "64Mi"))) }}
{{- $annotations := dict "kubectl.kubernetes.io/default-container" "healing" }}
{{- $_ := set $healing "podAnnotations" (merge (default dict $healing.podAnnotations) $annotations) }}

{{- /* Values may pin a release that has no --listen. */}}
{{- $listens := not (regexMatch "^v?0\\.1\\.[0-2]($|[^0-9])" (toString .Values.image.tag)) }}

{{- /* It should not be lost with a broker. This is a preference, because every machine may have one. */}}
{{- $brokers := set (deepCopy $selector) "app.kubernetes.io/component" "broker" }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $brokers) }}
{{- $preferred := "preferredDuringSchedulingIgnoredDuringExecution" }}
{{- $affinity := default dict $healing.affinity }}
{{- $terms := append (dig "podAntiAffinity" $preferred list $affinity) (dict "weight" 100 "podAffinityTerm" $term) }}
{{- $_ := set $healing "affinity" (merge (dict "podAntiAffinity" (dict $preferred $terms)) $affinity) -}}
# Replaces the replicas of lost brokers.
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "milena.metadata" (list . "-healing") | nindent 2 }}
spec:
  # A broker in maintenance is not lost.
  replicas: {{ if .Values.maintenance }}0{{ else }}1{{ end }}
  # A second pod could move the same partitions elsewhere.
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    {{- include "milena.pod" (list . "healing" $healing) | nindent 4 }}
      automountServiceAccountToken: false
      {{- if $sources.ca }}
      initContainers:
        {{- include "milena.prepareClient" (list . $healing $sources) | nindent 8 }}
      {{- end }}
      containers:
        - name: healing
          command: [bash, /mnt/milena/chart/heal.sh]
          args:
            {{- if $listens }}
            - --listen=:9404
            {{- end }}
            - --after={{ default "30m" $healing.after }}
            - --max-lost={{ default 1 $healing.maxLost | int }}
            {{- with dig "throttle" "50MB" $healing }}
            - --throttle={{ kindIs "string" . | ternary . (int64 .) }}
            {{- end }}
            {{- if $healing.crossRacks }}
            - --cross-racks
            {{- end }}
          {{- include "milena.container" (list . $healing) | nindent 10 }}
          {{- if $listens }}
          ports:
            # The name `metrics` would make this pod an endpoint of the nodes' service.
            - {name: healing, containerPort: 9404}
          livenessProbe:
            httpGet: {path: /livez, port: 9404}
            timeoutSeconds: 5
            failureThreshold: 6
          {{- end }}
          volumeMounts:
            {{- include "milena.mounts" $sources | trim | nindent 12 }}
        {{- if $sources.ca }}
        {{- include "milena.signer" (list . $sources) | nindent 8 }}
        {{- end }}
      volumes:
        {{- include "milena.volumes" $sources | trim | nindent 8 }}
{{- end }}
