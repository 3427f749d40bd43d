# Stopped nodes whose pods Kubernetes replaces, under another name.
fullnameOverride: events  #= StatefulSet/events-broker has app.kubernetes.io/name: events  #= * lacks shop-broker
#= StatefulSet/events-broker lacks livenessProbe:
maintenance: true  #= StatefulSet/events-broker has name: MAINTENANCE value: true
rollout:
  enabled: false  #= StatefulSet/events-broker has type: RollingUpdate  #= * lacks events-rollout
