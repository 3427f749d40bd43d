# The pod that replaces lost replicas, and the container that renews a pod's certificate.
tls:
  signerResources:
    limits: {cpu: 3, memory: 77Mi}  #= StatefulSet/shop-broker has limits: cpu: 3 memory: 77Mi
healing:
  enabled: true  #= Deployment/shop-healing has replicas: 1
  after: 2h  #= Deployment/shop-healing has --after=2h
  throttle: 20MiB  #= Deployment/shop-healing has --throttle=20MiB
  maxLost: 2  #= Deployment/shop-healing has --max-lost=2
  crossRacks: true  #= Deployment/shop-healing has --cross-racks
  resources:
    requests: {cpu: 2, memory: 2Gi}  #= Deployment/shop-healing has requests: cpu: 2 memory: 2Gi
  podAnnotations: {about: healing}  #= Deployment/shop-healing has annotations: about: healing
  podLabels: {account: healing}  #= Deployment/shop-healing has labels: account: healing
  nodeSelector: {pool: healing}  #= Deployment/shop-healing has nodeSelector: pool: healing
  #= Deployment/shop-healing has affinity: podAffinity: requiredDuringSchedulingIgnoredDuringExecution: topologyKey: healing
  affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: healing}]}}
  tolerations: [{key: healing}]  #= Deployment/shop-healing has tolerations: key: healing
  topologySpreadConstraints: [{maxSkew: 2}]  #= Deployment/shop-healing has topologySpreadConstraints: maxSkew: 2
  priorityClassName: healing  #= Deployment/shop-healing has priorityClassName: healing
