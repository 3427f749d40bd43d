# Combined nodes with generated Secrets, and the features that need no operator.
brokers:
  volumes:
    data-1: {size: 1Ti, storageClass: large}
config:
  offsets.topic.num.partitions: 3
  rlmm.config.remote.log.metadata.topic.num.partitions: 3
  remote.log.manager.task.interval.ms: 1000
  log.retention.ms: 604800000
  # It must reach the node as it is.
  milena.registry.confluent.group.id: "a \"b\" \\n $(POD) $$ `c` {{ .Release.Name }} é\nnode.id=7"
external: {enabled: true}
rack: {enabled: true}
tieredStorage: {url: "file:///mnt/milena/tier", credentialsSecret: store}
extraVolumes:
  - {name: tier, persistentVolumeClaim: {claimName: tier}}
extraVolumeMounts:
  - {name: tier, mountPath: /mnt/milena/tier}
registry: {enabled: true}
rest: {enabled: true}
console:
  enabled: true
  ingress: {enabled: true, host: console.example.com, path: /kafka}
networkPolicy:
  clients: [{podSelector: {}}]
minReadySeconds: 1
