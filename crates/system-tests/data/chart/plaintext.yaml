# An open cluster.
tls:
  enabled: false  #= StatefulSet/shop-broker has CONTROLLER:PLAINTEXT,CLIENT:PLAINTEXT,EXTERNAL:PLAINTEXT
auth:
  enabled: false  #= * lacks --override=authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
  allowAnonymousFromOutside: true  #= Service/shop-broker-1 has type: LoadBalancer
external:
  enabled: true
networkPolicy:
  enabled: false  #= * lacks kind: NetworkPolicy
