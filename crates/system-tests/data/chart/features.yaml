# The optional features, with the user's authority and load balancers.
config:
  compression.type: zstd  #= StatefulSet/shop-broker has --override=compression.type=zstd
  log.retention.ms: 604800000  #= StatefulSet/shop-broker has --override=log.retention.ms=604800000
  auto.create.topics.enable: false  #= StatefulSet/shop-broker has --override=auto.create.topics.enable=false
  min.insync.replicas: 3  #= StatefulSet/shop-broker has --override=min.insync.replicas=3
tls:
  caSecret: authority  #= StatefulSet/shop-broker has name: milena-ca secret: secretName: authority
  #= StatefulSet/shop-broker has name: EXTRA_AUTHORITIES value: -----BEGIN CERTIFICATE-----
  extraAuthorities: "-----BEGIN CERTIFICATE-----"
auth:
  usersSecret: people  #= StatefulSet/shop-broker has name: milena-users secret: secretName: people
  superUsers: ["User:a", "User:b"]  #= StatefulSet/shop-broker has name: SUPER_USERS value: User:a;User:b
external:
  enabled: true  #= Service/shop-broker-1 has type: LoadBalancer
  port: 443  #= Service/shop-broker-1 has port: 443  #= StatefulSet/shop-broker has name: EXTERNAL_PORT value: 443
  #= StatefulSet/shop-broker has name: EXTERNAL_DOMAIN value: kafka.test
  domain: kafka.test  #= Service/shop-broker-1 has shop-broker-1.kafka.test
  tlsSecret: public  #= StatefulSet/shop-broker has name: milena-external secret: secretName: public
  annotations: {balancer: inner}  #= Service/shop-broker-1 has annotations: balancer: inner
  trafficPolicy: Local  #= Service/shop-broker-1 has externalTrafficPolicy: Local
  loadBalancerClass: metal  #= Service/shop-broker-1 has loadBalancerClass: metal
  loadBalancerSourceRanges: [192.0.2.0/24]  #= Service/shop-broker-1 has loadBalancerSourceRanges: 192.0.2.0/24
rack:
  enabled: true  #= ClusterRole/milena:default:shop has resources: nodes
  nodeLabel: shop.test/row  #= StatefulSet/shop-broker has name: RACK_LABEL value: shop.test/row
tieredStorage:
  url: s3://bucket/prefix  #= StatefulSet/shop-broker has --override=milena.remote.storage.url=s3://bucket/prefix
  credentialsSecret: store  #= StatefulSet/shop-broker has envFrom: secretRef: name: store
registry:
  enabled: true  #= StatefulSet/shop-broker has --override=milena.registry.listener=https://:8081  #= Service/shop has port: 8081
console:
  enabled: true
  readOnly: true  #= Deployment/shop-console has --read-only
  allowedHosts: [other.test]  #= Deployment/shop-console has --allowed-host=other.test
  ingress:
    enabled: true  #= Ingress/shop-console has service: name: shop-console
    className: nginx  #= Ingress/shop-console has ingressClassName: nginx
    host: web.test  #= Ingress/shop-console has host: web.test  #= Deployment/shop-console has --allowed-host=web.test
    path: /kafka  #= Ingress/shop-console has path: /kafka  #= Deployment/shop-console has --path-prefix=/kafka
    tlsSecret: web  #= Ingress/shop-console has secretName: web
    annotations: {proxy: strict}  #= Ingress/shop-console has annotations: proxy: strict
serviceMonitor:
  enabled: true  #= ServiceMonitor/shop has port: metrics
  interval: 1m30s  #= ServiceMonitor/shop has interval: 1m30s
  labels: {release: prometheus}  #= ServiceMonitor/shop has release: prometheus
networkPolicy:
  #= NetworkPolicy/shop-console has from: ipBlock: cidr: 192.0.2.0/25
  clients: [{ipBlock: {cidr: 192.0.2.0/25}}]  #= NetworkPolicy/shop has port: 8081 from: ipBlock: cidr: 192.0.2.0/25
  metrics: [{ipBlock: {cidr: 192.0.2.128/25}}]  #= NetworkPolicy/shop has port: 9404 from: ipBlock: cidr: 192.0.2.128/25
