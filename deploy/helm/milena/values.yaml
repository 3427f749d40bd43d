# docs/reference/kubernetes.md explains these values. Those marked "fixed" cannot change in an upgrade.

# The objects are named after the release, which RELEASE stands for below. In a parent chart, set one of these. Fixed.
nameOverride: ""          # is appended to the release's name, unless that contains it
fullnameOverride: ""      # replaces the release's name

image:
  repository: milena
  tag: ""                 # by default the chart's appVersion; TAG@sha256:DIGEST pins it
  pullPolicy: IfNotPresent
  pullSecrets: []         # names of Secrets

brokers:
  replicas: 3             # change it with `helm upgrade`, never with `kubectl scale`
  # Each volume is a log directory, and `data` also has the metadata log. Fixed.
  volumes:
    data:
      size: 50Gi
      storageClass: ""    # empty for the cluster's default
  # Most of the memory is for the page cache.
  resources:
    requests: {cpu: 500m, memory: 1Gi}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  affinity: {}
  tolerations: []
  topologySpreadConstraints: []   # by default over machines and zones. Voters avoid each other in any case
  priorityClassName: ""

controllers:
  replicas: 3             # the voters of the quorum
  separate: false         # with false, the first brokers are also the controllers. Fixed
  # Only for separate controllers, which also take the brokers' keys from podAnnotations on.
  dnsCacheSeconds: 30     # a new pod is not ready before cluster DNS has forgotten its former address
  volumes:
    data:
      size: 5Gi
      storageClass: ""
  resources:
    requests: {cpu: 100m, memory: 256Mi}

# Settings of all nodes, such as `num.partitions: 6`. They are visible in the pods' arguments, so put secrets in extraEnv.
config: {}

# Without caSecret, secret and certManager, the chart creates a CA in the Secret RELEASE-ca.
tls:
  enabled: true           # fixed
  caSecret: ""            # a CA (tls.crt, tls.key) with which each pod issues its certificate
  secret: ""              # the certificate of all nodes (tls.crt, tls.key, ca.crt)
  certManager:
    issuerRef: {}         # name, kind and group of an issuer that fills ca.crt
  extraAuthorities: ""    # PEM certificates that are also trusted, while you replace the CA
  signerResources: {}     # of the container that renews a pod's certificate; by default 20m and 32Mi, also as limits

# SCRAM for clients, certificates between nodes, and ACLs.
auth:
  enabled: true           # fixed
  usersSecret: ""         # each key is a user, with its password. By default the chart creates RELEASE-users with `admin`
  superUsers: ["User:admin"]
  allowAnonymousFromOutside: false   # permits `external` and the ingresses without auth

# One service for each broker, for clients outside Kubernetes.
external:
  enabled: false
  type: LoadBalancer      # or NodePort
  port: 9094              # of each load balancer
  firstNodePort: 30094    # with NodePort, broker N has this port plus N
  # Without domain and hosts, a broker advertises the address of its load balancer or of its Kubernetes node.
  domain: ""              # broker N is RELEASE-broker-N.DOMAIN
  hosts: []               # or one name or address for each broker
  tlsSecret: ""           # another certificate (tls.crt, tls.key) for these clients, such as a public one
  annotations: {}         # of all these services
  brokerAnnotations: []   # entry N is added for broker N
  trafficPolicy: Cluster  # Local keeps the clients' addresses, for ACLs and the audit log
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  # One more service, which leads to any ready broker.
  bootstrap:
    enabled: false
    host: ""              # without a port, for the certificates; by default RELEASE-bootstrap.DOMAIN, or the address of its load balancer
    nodePort: 0           # by default the one before firstNodePort
    annotations: {}
  # The schema registry, on port 8081 of the bootstrap service.
  registry:
    enabled: false
    nodePort: 30081

# Further listeners with TLS, by a name of up to 15 lower-case letters and digits. Each has either clientCertificates or oauth.
listeners: {}
#  apps:
#    port: 9095
#    external: true              # on the services of `external` instead of the one inside Kubernetes
#    firstNodePort: 31095        # only with NodePort. The bootstrap service has the one before
#    clientCertificates:
#      caSecret: apps-ca         # the clients' CA (ca.crt)
#      principalMappingRules: "" # by default the user is the whole subject
#  sso:
#    port: 9096
#    oauth:
#      issuer: https://login.example.com
#      jwksUrl: https://login.example.com/keys
#      audience: kafka
#      userClaim: sub
#      caSecret: ""              # the provider's CA (ca.crt), unless it is a public one
#      allowPasswords: false     # also accepts the SCRAM users

# Sets broker.rack from a label of the Kubernetes node. It needs a ClusterRole.
rack:
  enabled: false
  nodeLabel: topology.kubernetes.io/zone

tieredStorage:
  url: ""                 # such as s3://BUCKET/PREFIX?region=eu-west-1
  credentialsSecret: ""   # its keys become variables, such as AWS_ACCESS_KEY_ID

# Replication between zones through the store, as the default of all topics. It needs rack and tieredStorage.
# Acknowledgements then take about 0.3 s: read docs/operate/relay.md first.
relay:
  enabled: false

# The schema registry, on port 8081 of every broker.
registry:
  enabled: false
  ingress:
    enabled: false
    className: ""
    host: ""
    tlsSecret: ""
    annotations: {}       # with tls.enabled, they must make the ingress controller use HTTPS to the pods

# The REST proxy, on port 8082 of every broker and of the bootstrap service. It has TLS and logins if the brokers do.
rest:
  enabled: false

# It also takes the brokers' keys from podAnnotations on.
console:
  enabled: false
  readOnly: false
  allowedHosts: []        # besides localhost and the names of its service and its ingress
  # Single sign-on at the issuer of a listener.
  oidc:
    listener: ""          # one of `listeners` that has oauth and is not external
    clientId: ""
    existingSecret: ""    # the name of a Secret with the key client-secret, unless the client is public
    scopes: []
    parameters: {}        # of the authorization request, such as audience
    redirectUrl: ""       # by default login/callback under the address that the browser uses
  resources:
    requests: {cpu: 50m, memory: 128Mi}
  ingress:
    enabled: false
    className: ""
    host: ""
    path: /
    tlsSecret: ""         # by default the ingress controller's own certificate
    annotations: {}

serviceMonitor:
  enabled: false          # with auth.enabled, it needs networkPolicy.metrics
  interval: 30s
  labels: {}

# Only the release's pods reach the ports between nodes. The lists have NetworkPolicy peers.
networkPolicy:
  enabled: true
  clients: []             # the listeners for clients, the registry, the REST proxy and the console, so include their ingress controller; empty admits everyone
  metrics: []             # your scraper; empty admits only the release's pods, or everyone without auth.enabled

# The pod that restarts the nodes after a change, each while all others are in sync. It also takes the brokers' keys from
# podAnnotations on, and by default has their nodeSelector and tolerations.
rollout:
  enabled: true           # with false, Kubernetes restarts them, even while one is down
  image: ""               # by default that of the nodes
  resources:
    requests: {cpu: 10m, memory: 32Mi}

# The jobs before and after a scale-down. They also take the brokers' keys from podAnnotations on.
scaleDown:
  throttle: 0             # bytes per second and broker for moving replicas; 0 is unlimited
  resources:
    requests: {cpu: 50m, memory: 64Mi}

# The pod that replaces the replicas of a lost broker, and fills a new one. It also takes the brokers' keys from podAnnotations on.
healing:
  enabled: false
  after: 30m              # how long a broker is down before it counts as lost
  throttle: 50MB          # per second and broker for moving replicas; 0 is unlimited
  maxLost: 1              # with more brokers down, no move starts
  crossRacks: false       # lets a partition span fewer racks than before
  resources:
    requests: {cpu: 50m, memory: 64Mi}

serviceAccount:
  annotations: {}         # such as the role for tiered storage

# On OpenShift, set the three ids to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

logFormat: json           # of the nodes; or text
maintenance: false        # the nodes' pods start no node, for commands that need it stopped
ipFamilyPolicy: ""        # of all services, such as PreferDualStack. By default they have the cluster's first family
ipFamilies: []            # such as [IPv6], or [IPv6, IPv4] with a dual-stack policy. The first is fixed
clusterDomain: cluster.local
minReadySeconds: 30       # the pause between two restarts, in which the clients' DNS caches expire
terminationGracePeriodSeconds: 300

# For the container of every node, in Kubernetes' own format.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
