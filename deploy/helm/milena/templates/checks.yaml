{{- /* Rejects the values that the schema cannot, before anything changes. */}}
{{- $tls := .Values.tls }}
{{- $external := .Values.external }}
{{- $ingress := .Values.console.ingress }}
{{- $registryIngress := default dict .Values.registry.ingress }}

{{- /* The name of a StatefulSet has at most 52 characters. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,40}$" (include "milena.name" $)) }}
{{- fail "the release's name must start with a letter, and have at most 41 letters, digits and hyphens; or set fullnameOverride to such a name" }}
{{- end }}

{{- if and (.Values.relay).enabled (not (and .Values.rack.enabled .Values.tieredStorage.url)) }}
{{- fail "relay.enabled needs rack.enabled and tieredStorage.url" }}
{{- end }}

{{- if and (gt (len (default list .Values.ipFamilies)) 1) (not (hasSuffix "DualStack" (default "" .Values.ipFamilyPolicy))) }}
{{- fail "two ipFamilies need the ipFamilyPolicy PreferDualStack or RequireDualStack" }}
{{- end }}

{{- if and .Values.serviceMonitor.enabled .Values.auth.enabled .Values.networkPolicy.enabled (not .Values.networkPolicy.metrics) }}
{{- fail "the network policy would block the ServiceMonitor's scrapes: set networkPolicy.metrics to Prometheus' pods, such as [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]" }}
{{- end }}

{{- $sources := list $tls.caSecret $tls.secret $tls.certManager.issuerRef | compact }}
{{- if gt (len $sources) 1 }}
{{- fail "set only one of tls.caSecret, tls.secret and tls.certManager.issuerRef" }}
{{- end }}
{{- if and (not $tls.enabled) (or .Values.auth.enabled $sources $external.tlsSecret) }}
{{- fail "auth.enabled and certificates need tls.enabled" }}
{{- end }}
{{- if and .Values.auth.usersSecret (not .Values.auth.enabled) }}
{{- fail "auth.usersSecret needs auth.enabled" }}
{{- end }}
{{- if and (or $external.enabled $ingress.enabled $registryIngress.enabled) (not .Values.auth.enabled) (not .Values.auth.allowAnonymousFromOutside) }}
{{- fail "everyone outside would have full access: set auth.enabled, or auth.allowAnonymousFromOutside" }}
{{- end }}

{{- if and $external.enabled $external.loadBalancerSourceRanges (eq $external.type "NodePort") }}
{{- fail "a NodePort ignores external.loadBalancerSourceRanges: remove them, and restrict the ports in the nodes' firewall" }}
{{- end }}
{{- if and $external.domain $external.hosts }}
{{- fail "set only one of external.domain and external.hosts" }}
{{- end }}
{{- if and $external.enabled $external.hosts (lt (len $external.hosts) (int .Values.brokers.replicas)) }}
{{- fail "external.hosts needs one host for each broker" }}
{{- end }}
{{- if and (include "milena.discovery" .) (or (include "milena.nodeSecret" .) $external.tlsSecret) }}
{{- fail "the certificate must name the brokers' external hosts: set external.domain or external.hosts" }}
{{- end }}
{{- if and $ingress.enabled (not (and .Values.console.enabled $ingress.host)) }}
{{- fail "console.ingress needs console.enabled and console.ingress.host" }}
{{- end }}
{{- if and $registryIngress.enabled (not (and .Values.registry.enabled $registryIngress.host)) }}
{{- fail "registry.ingress needs registry.enabled and registry.ingress.host" }}
{{- end }}
{{- $hasBootstrap := and $external.enabled ($external.bootstrap).enabled }}
{{- if and $hasBootstrap $tls.enabled (not (include "milena.bootstrapHost" .)) (ne (include "milena.discovery" .) "LoadBalancer") }}
{{- fail "the certificates must name the bootstrap address: set external.bootstrap.host" }}
{{- end }}
{{- if and $external.enabled ($external.registry).enabled (not (and $hasBootstrap .Values.registry.enabled)) }}
{{- fail "external.registry needs registry.enabled and external.bootstrap.enabled" }}
{{- end }}

{{- $ports := list 8081 9091 9092 9093 9094 9404 (int $external.port) }}
{{- if (.Values.rest).enabled }}
{{- $ports = append $ports 8082 }}
{{- if hasKey (default dict .Values.listeners) "rest" }}
{{- fail "listeners.rest: with rest.enabled, the REST proxy has this name" }}
{{- end }}
{{- end }}
{{- range $name, $_ := .Values.listeners }}
{{- $hasNodePorts := and .external (eq $external.type "NodePort") }}
{{- if not $.Values.auth.enabled }}
{{- fail (printf "listeners.%s needs auth.enabled" $name) }}
{{- else if eq (empty .oauth) (empty .clientCertificates) }}
{{- fail (printf "listeners.%s needs either oauth or clientCertificates" $name) }}
{{- else if has (int .port) $ports }}
{{- fail (printf "listeners.%s: port %d is taken; the chart, external.port and other listeners have %v" $name (int .port) (uniq $ports)) }}
{{- else if and .external (not $external.enabled) }}
{{- fail (printf "listeners.%s.external needs external.enabled" $name) }}
{{- else if and $hasNodePorts (not .firstNodePort) }}
{{- fail (printf "external.type is NodePort: set listeners.%s.firstNodePort" $name) }}
{{- else if and .firstNodePort (not $hasNodePorts) }}
{{- fail (printf "listeners.%s.firstNodePort needs external: true, and external.type NodePort" $name) }}
{{- end }}
{{- $ports = append $ports (int .port) }}
{{- end }}

{{- /* The API server would reject a duplicate too, but only after other objects have changed. */}}
{{- $nodePorts := dict }}
{{- range regexFindAll `(?m)^      nodePort: \d+$` (include (print .Template.BasePath "/external.yaml") .) -1 }}
{{- if hasKey $nodePorts . }}
{{- fail (printf "%s is used twice: each firstNodePort takes one port for each broker, and the one before for the bootstrap service" (trim .)) }}
{{- end }}
{{- $_ := set $nodePorts . true }}
{{- end }}

{{- $oidc := default dict .Values.console.oidc }}
{{- $listener := get (default dict .Values.listeners) (default "" $oidc.listener) | default dict }}
{{- if not (values $oidc | compact) }}
{{- else if not $oidc.clientId }}
{{- fail "console.oidc needs a clientId" }}
{{- else if not $listener.oauth }}
{{- fail "console.oidc needs a listener: name one of `listeners` that has oauth" }}
{{- else if $listener.external }}
{{- fail "console.oidc.listener is external: add a second listener with the same oauth for the console" }}
{{- else if contains "/.well-known/" $listener.oauth.issuer }}
{{- fail (printf "listeners.%s.oauth.issuer must end before /.well-known" $oidc.listener) }}
{{- end }}

{{- with include "milena.installed" . | fromJson }}
{{- if ne .fixed (include "milena.fixed" $) }}
{{- fail (print "these values cannot change in an upgrade: " .fixed) }}
{{- end }}
{{- range splitList "," .volumes }}
{{- if not (hasKey $.Values.brokers.volumes .) }}
{{- fail (printf "brokers.volumes.%s cannot be removed, because it may have all replicas of a partition" .) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Under other names, an empty cluster would replace this one. The chart's name is its alias in a parent chart. */}}
{{- $wanted := include "milena.selector" . | fromYaml }}
{{- $earlier := dict }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $annotations := default dict .metadata.annotations }}
{{- $labels := default dict .spec.selector.matchLabels }}
{{- $isInRelease := eq (get $labels "app.kubernetes.io/instance") $.Release.Name }}
{{- $isOfChart := and (hasKey $annotations "milena/volumes") (eq (dig "milena/chart" $.Chart.Name $annotations) $.Chart.Name) }}
{{- if and $.Release.IsUpgrade $isInRelease $isOfChart }}
{{- $_ := set $earlier .metadata.name (omit $labels "app.kubernetes.io/component") }}
{{- end }}
{{- end }}
{{- $brokers := print (include "milena.name" .) "-broker" }}
{{- $isOrphaned := and (not (hasKey $earlier $brokers)) (include "milena.installed" . | fromJson) }}
{{- if and $earlier (not $isOrphaned) (not (deepEqual (get $earlier $brokers) $wanted)) }}
{{- fail (printf "nameOverride and fullnameOverride cannot change in an upgrade: the volumes belong to %s" (keys $earlier | sortAlpha | join " and ")) }}
{{- end }}

{{- $selector := lookup "v1" "Service" .Release.Namespace "milena" | dig "spec" "selector" dict }}
{{- if deepEqual $selector (dict "app.kubernetes.io/name" "milena") }}
{{- fail "the service of deploy/kubernetes.yaml would select this release's pods too: use another namespace" }}
{{- end }}
