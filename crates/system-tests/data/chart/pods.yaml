# The pods of all four components.
image:
  repository: shop/milena
  tag: pinned  #= StatefulSet/shop-broker has image: shop/milena:pinned  #= * lacks image: milena:pinned
  pullPolicy: Never  #= StatefulSet/shop-broker has imagePullPolicy: Never  #= * lacks IfNotPresent
  pullSecrets: [pull]  #= StatefulSet/shop-broker has imagePullSecrets: name: pull
brokers:
  replicas: 7  #= StatefulSet/shop-broker has replicas: 7
  volumes:
    data:
      size: 70Gi  #= StatefulSet/shop-broker has storage: 70Gi
      storageClass: fast  #= StatefulSet/shop-broker has storageClassName: fast
    #= StatefulSet/shop-broker has --override=log.dirs=/mnt/milena/volumes/data/logs,/mnt/milena/volumes/more/logs
    more: {size: 1.5Ti}  #= StatefulSet/shop-broker has storage: 1.5Ti
  resources:
    requests: {cpu: 2, memory: 2Gi}  #= StatefulSet/shop-broker has requests: cpu: 2 memory: 2Gi
    limits: {memory: 12Gi}  #= StatefulSet/shop-broker has resources: limits: memory: 12Gi
  podAnnotations: {about: brokers}  #= StatefulSet/shop-broker has annotations: about: brokers
  podLabels: {account: brokers}  #= StatefulSet/shop-broker has labels: account: brokers
  nodeSelector: {pool: brokers}  #= StatefulSet/shop-broker has nodeSelector: pool: brokers
  #= StatefulSet/shop-broker has affinity: podAffinity: requiredDuringSchedulingIgnoredDuringExecution: topologyKey: brokers
  affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: brokers}]}}
  tolerations: [{key: brokers}]  #= StatefulSet/shop-broker has tolerations: key: brokers
  topologySpreadConstraints: [{maxSkew: 2}]  #= StatefulSet/shop-broker has topologySpreadConstraints: maxSkew: 2
  priorityClassName: brokers  #= StatefulSet/shop-broker has priorityClassName: brokers
controllers:
  replicas: 5  #= StatefulSet/shop-controller has replicas: 5
  separate: true  #= StatefulSet/shop-controller has name: FIRST_ID value: 1000
  volumes:
    data:
      size: 7Gi  #= StatefulSet/shop-controller has storage: 7Gi
      storageClass: small  #= StatefulSet/shop-controller has storageClassName: small
  resources:
    requests: {cpu: 3, memory: 3Gi}  #= StatefulSet/shop-controller has requests: cpu: 3 memory: 3Gi
    limits: {memory: 13Gi}  #= StatefulSet/shop-controller has resources: limits: memory: 13Gi
  podAnnotations: {about: voters}  #= StatefulSet/shop-controller has annotations: about: voters
  podLabels: {account: voters}  #= StatefulSet/shop-controller has labels: account: voters
  nodeSelector: {pool: voters}  #= StatefulSet/shop-controller has nodeSelector: pool: voters
  #= StatefulSet/shop-controller has affinity: podAffinity: requiredDuringSchedulingIgnoredDuringExecution: topologyKey: voters
  affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: voters}]}}
  tolerations: [{key: voters}]  #= StatefulSet/shop-controller has tolerations: key: voters
  topologySpreadConstraints: [{maxSkew: 3}]  #= StatefulSet/shop-controller has topologySpreadConstraints: maxSkew: 3
  priorityClassName: voters  #= StatefulSet/shop-controller has priorityClassName: voters
console:
  enabled: true  #= Service/shop-console has port: 9080
  resources:
    requests: {cpu: 4, memory: 4Gi}  #= Deployment/shop-console has requests: cpu: 4 memory: 4Gi
    limits: {memory: 14Gi}  #= Deployment/shop-console has resources: limits: memory: 14Gi
  podAnnotations: {about: web}  #= Deployment/shop-console has annotations: about: web
  podLabels: {account: web}  #= Deployment/shop-console has labels: account: web
  nodeSelector: {pool: web}  #= Deployment/shop-console has nodeSelector: pool: web
  #= Deployment/shop-console has affinity: podAffinity: requiredDuringSchedulingIgnoredDuringExecution: topologyKey: web
  affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: web}]}}
  tolerations: [{key: web}]  #= Deployment/shop-console has tolerations: key: web
  topologySpreadConstraints: [{maxSkew: 4}]  #= Deployment/shop-console has topologySpreadConstraints: maxSkew: 4
  priorityClassName: web  #= Deployment/shop-console has priorityClassName: web
scaleDown:
  throttle: 50000000  #= Job/shop-drain has --throttle=50000000
  resources:
    requests: {cpu: 5, memory: 5Gi}  #= Job/shop-drain has requests: cpu: 5 memory: 5Gi
    limits: {memory: 15Gi}  #= Job/shop-drain has resources: limits: memory: 15Gi
  podAnnotations: {about: jobs}  #= Job/shop-drain has annotations: about: jobs
  podLabels: {account: jobs}  #= Job/shop-drain has labels: account: jobs
  nodeSelector: {pool: jobs}  #= Job/shop-drain has nodeSelector: pool: jobs
  #= Job/shop-drain has affinity: podAffinity: requiredDuringSchedulingIgnoredDuringExecution: topologyKey: jobs
  affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: jobs}]}}
  tolerations: [{key: jobs}]  #= Job/shop-drain has tolerations: key: jobs
  topologySpreadConstraints: [{maxSkew: 5}]  #= Job/shop-drain has topologySpreadConstraints: maxSkew: 5
  priorityClassName: jobs  #= Job/shop-drain has priorityClassName: jobs
serviceAccount:
  annotations: {role: tier}  #= ServiceAccount/shop-node has annotations: role: tier
podSecurityContext:
  runAsNonRoot: false  #= StatefulSet/shop-broker has runAsNonRoot: false
  runAsUser: 2001  #= StatefulSet/shop-broker has runAsUser: 2001
  runAsGroup: 2002  #= StatefulSet/shop-broker has runAsGroup: 2002
  fsGroup: 2003  #= StatefulSet/shop-broker has fsGroup: 2003
  fsGroupChangePolicy: Always  #= StatefulSet/shop-broker has fsGroupChangePolicy: Always
  seccompProfile: {type: Unconfined}  #= StatefulSet/shop-broker has seccompProfile: type: Unconfined
logFormat: text  #= StatefulSet/shop-broker has name: MILENA_LOG_FORMAT value: text
clusterDomain: shop.test  #= StatefulSet/shop-broker has shop.default.svc.shop.test
minReadySeconds: 17  #= StatefulSet/shop-broker has minReadySeconds: 17
terminationGracePeriodSeconds: 77  #= StatefulSet/shop-broker has terminationGracePeriodSeconds: 77
extraEnv: [{name: EXTRA, value: set}]  #= StatefulSet/shop-broker has name: EXTRA value: set
extraVolumes: [{name: extra, secret: {secretName: keys}}]  #= StatefulSet/shop-broker has name: extra secret: secretName: keys
extraVolumeMounts: [{name: extra, mountPath: /extra}]  #= StatefulSet/shop-broker has mountPath: /extra name: extra
# A parent chart sets these two, which have no effect here.
global: {team: shop}
enabled: true
