{{- range $component := include "milena.components" . | splitList " " | reverse }}
{{- $values := get $.Values (print $component "s") }}
{{- $name := print (include "milena.name" $) "-" $component }}
{{- $selector := set (include "milena.selector" $ | fromYaml) "app.kubernetes.io/component" $component }}

{{- /* The API server would reject this change too, but only after other objects have changed. */}}
{{- $claims := list }}
{{- range $volume, $claim := $values.volumes }}
{{- $claims = list $volume $claim.size $claim.storageClass | compact | join " " | append $claims }}
{{- end }}
{{- $claims = join ", " $claims }}
{{- $installed := lookup "apps/v1" "StatefulSet" $.Release.Namespace $name | dig "metadata" "annotations" "milena/volumes" $claims }}
{{- if ne $installed $claims }}
{{- fail (printf "the StatefulSet %s cannot change its volumes (%s). To add or enlarge one, first run `kubectl delete statefulset %s --cascade=orphan`, which keeps the pods; see docs/reference/kubernetes.md" $name $installed $name) }}
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "milena.metadata" (list $ (print "-" $component)) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "milena.metadata" (list $ (print "-" $component)) | nindent 2 }}
  annotations:
    milena/chart: {{ quote $.Chart.Name }}
    milena/revision: {{ include "milena.revision" $ | quote }}
    milena/volumes: {{ quote $claims }}
spec:
  {{- include "milena.updateStrategy" (list $ $name) | trim | nindent 2 }}
  {{- include "milena.nodes" (list $ $component) | trim | nindent 2 }}
{{- end }}
