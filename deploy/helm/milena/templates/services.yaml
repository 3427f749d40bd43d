# The pods' names, and the targets of the ServiceMonitor.
apiVersion: v1
kind: Service
metadata:
  {{- include "milena.metadata" (list . "-nodes") | nindent 2 }}
    app.kubernetes.io/component: nodes
spec:
  {{- include "milena.ipFamilies" $ }}
  clusterIP: None
  # The nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "milena.selector" . | nindent 4 }}
  ports:
    # Only the pods of nodes have a port of this name.
    - {name: metrics, port: 9404, targetPort: metrics}
---
# The bootstrap address inside Kubernetes.
apiVersion: v1
kind: Service
metadata:
  {{- include "milena.metadata" (list . "") | nindent 2 }}
spec:
  {{- include "milena.ipFamilies" $ }}
  selector:
    {{- include "milena.selector" . | nindent 4 }}
    app.kubernetes.io/component: broker
  ports:
    - {name: internal, port: 9091}
    - {name: kafka, port: 9092}
    {{- if .Values.registry.enabled }}
    - {name: registry, port: 8081}
    {{- end }}
    {{- if (.Values.rest).enabled }}
    - {name: rest, port: 8082}
    {{- end }}
    {{- range $name, $_ := .Values.listeners }}
    {{- if not .external }}
    - {name: {{ quote $name }}, port: {{ int .port }}}
    {{- end }}
    {{- end }}
