# Further listeners, the bootstrap service on node ports, and single sign-on.
external:
  enabled: true
  type: NodePort
  #= Service/shop-broker-1 has annotations: address: second  #= Service/shop-broker-2 lacks address:
  brokerAnnotations: [{address: first}, {address: second}]
  bootstrap:
    enabled: true  #= Service/shop-bootstrap has type: NodePort
    host: kafka.test  #= StatefulSet/shop-broker has name: BOOTSTRAP_HOST value: kafka.test
    nodePort: 32000  #= Service/shop-bootstrap has targetPort: 9094 nodePort: 32000
    annotations: {address: any}  #= Service/shop-bootstrap has annotations: address: any
  registry:
    enabled: true  #= Service/shop-bootstrap has name: registry port: 8081
    nodePort: 32081  #= Service/shop-bootstrap has port: 8081 nodePort: 32081
listeners:
  apps:
    port: 9095  #= Service/shop-broker-1 has name: apps port: 9095
    external: true  #= Service/shop lacks port: 9095
    firstNodePort: 31095  #= Service/shop-broker-1 has nodePort: 31096  #= Service/shop-bootstrap has nodePort: 31094
    clientCertificates:  #= StatefulSet/shop-broker has --override=listener.name.apps.ssl.client.auth=required
      caSecret: apps-ca  #= StatefulSet/shop-broker has secretName: apps-ca
      #= StatefulSet/shop-broker has --override=listener.name.apps.ssl.principal.mapping.rules=RULE:^CN=.*/app/
      principalMappingRules: "RULE:^CN=.*/app/"
  sso:
    port: 9096  #= Service/shop has name: sso port: 9096
    oauth:
      #= StatefulSet/shop-broker has --override=listener.name.sso.sasl.oauthbearer.expected.issuer=https://login.test
      issuer: https://login.test
      #= StatefulSet/shop-broker has --override=listener.name.sso.sasl.oauthbearer.jwks.endpoint.url=https://login.test/keys
      jwksUrl: https://login.test/keys
      audience: kafka  #= StatefulSet/shop-broker has --override=listener.name.sso.sasl.oauthbearer.expected.audience=kafka
      userClaim: email  #= StatefulSet/shop-broker has --override=listener.name.sso.sasl.oauthbearer.sub.claim.name=email
      caSecret: login-ca  #= StatefulSet/shop-broker has secretName: login-ca  #= Deployment/shop-console has secretName: login-ca
      #= StatefulSet/shop-broker has --override=listener.name.sso.sasl.enabled.mechanisms=OAUTHBEARER,SCRAM-SHA-512,SCRAM-SHA-256
      allowPasswords: true
registry:
  enabled: true
  ingress:
    enabled: true  #= Ingress/shop-registry has service: name: shop port: name: registry
    className: nginx  #= Ingress/shop-registry has ingressClassName: nginx
    host: schemas.test  #= Ingress/shop-registry has host: schemas.test
    tlsSecret: schemas  #= Ingress/shop-registry has secretName: schemas
    annotations: {backend: https}  #= Ingress/shop-registry has annotations: backend: https
console:
  enabled: true
  oidc:
    #= Deployment/shop-console has name: BOOTSTRAP_PORT value: 9096
    listener: sso  #= Deployment/shop-console has --oidc-issuer=https://login.test
    clientId: web  #= Deployment/shop-console has --oidc-client-id=web
    existingSecret: web-login  #= Deployment/shop-console has key: client-secret path: client-secret secretName: web-login
    scopes: [groups]  #= Deployment/shop-console has --oidc-scope=groups
    parameters: {audience: kafka}  #= Deployment/shop-console has --oidc-parameter=audience=kafka
    #= Deployment/shop-console has --oidc-redirect-url=https://web.test/login/callback
    redirectUrl: https://web.test/login/callback
