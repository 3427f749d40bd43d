# Separate controllers, with cert-manager, Prometheus' operator and the user's own Secrets.
brokers: {replicas: 1}
controllers: {replicas: 1, separate: true}
tls:
  certManager:
    issuerRef: {name: private, kind: ClusterIssuer}
auth: {usersSecret: people}
external: {enabled: true, type: NodePort, firstNodePort: 9094, domain: kafka.test, tlsSecret: public}
serviceMonitor:
  enabled: true
  labels: {release: prometheus}
networkPolicy:
  metrics: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
healing: {enabled: true}
minReadySeconds: 1
