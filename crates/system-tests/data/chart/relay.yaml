# The relay, two IP families and the rollout's pod, under a longer name.
nameOverride: bus  #= StatefulSet/shop-bus-broker has app.kubernetes.io/name: bus
controllers:
  separate: true
  dnsCacheSeconds: 77  #= StatefulSet/shop-bus-controller has initialDelaySeconds: 77
rack:
  enabled: true
tieredStorage:
  url: s3://bucket/prefix
relay:
  #= StatefulSet/shop-bus-broker has --override=replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector
  enabled: true  #= StatefulSet/shop-bus-broker has --override=milena.log.relay.enable=true
ipFamilyPolicy: RequireDualStack  #= Service/shop-bus has ipFamilyPolicy: RequireDualStack
ipFamilies: [IPv6, IPv4]  #= Service/shop-bus has ipFamilies: IPv6 IPv4
rollout:  #= StatefulSet/shop-bus-broker has type: OnDelete
  image: shop/rollout:pinned  #= Deployment/shop-bus-rollout has image: shop/rollout:pinned
  resources:
    requests: {cpu: 2, memory: 2Gi}  #= Deployment/shop-bus-rollout has requests: cpu: 2 memory: 2Gi
  podAnnotations: {about: rollout}  #= Deployment/shop-bus-rollout has annotations: about: rollout
  podLabels: {account: rollout}  #= Deployment/shop-bus-rollout has labels: account: rollout
  nodeSelector: {pool: rollout}  #= Deployment/shop-bus-rollout has nodeSelector: pool: rollout
  #= Deployment/shop-bus-rollout has affinity: podAffinity: requiredDuringSchedulingIgnoredDuringExecution: topologyKey: rollout
  affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: rollout}]}}
  tolerations: [{key: rollout}]  #= Deployment/shop-bus-rollout has tolerations: key: rollout
  topologySpreadConstraints: [{maxSkew: 2}]  #= Deployment/shop-bus-rollout has topologySpreadConstraints: maxSkew: 2
  priorityClassName: rollout  #= Deployment/shop-bus-rollout has priorityClassName: rollout
