# One bootstrap address outside, for clients with passwords, certificates or tokens, and for the registry.
brokers: {replicas: 1}
external:
  enabled: true
  bootstrap: {enabled: true}
  registry: {enabled: true}
  brokerAnnotations: [{address: first}]
listeners:
  apps:
    port: 9095
    external: true
    clientCertificates: {caSecret: apps-ca, principalMappingRules: "RULE:^CN=(.*)$/app-$1/"}
  sso:
    port: 9096
    oauth: {issuer: idp, jwksUrl: "file:///mnt/milena/keys/jwks.json", audience: kafka, userClaim: name, allowPasswords: true}
extraVolumes:
  - {name: keys, secret: {secretName: keys}}
extraVolumeMounts:
  - {name: keys, mountPath: /mnt/milena/keys}
registry:
  enabled: true
  ingress: {enabled: true, host: schemas.example.com}
console:
  enabled: true
  ingress: {enabled: true, host: console.example.com, path: /kafka}
ipFamilyPolicy: PreferDualStack
healing: {enabled: true}
minReadySeconds: 1
