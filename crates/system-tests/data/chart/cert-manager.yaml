# A certificate from cert-manager, for node ports.
tls:
  certManager:
    #= StatefulSet/shop-broker has name: milena-node secret: secretName: shop-tls
    issuerRef:
      name: private  #= Certificate/shop has name: private
      kind: ClusterIssuer  #= Certificate/shop has kind: ClusterIssuer
      group: issuers.test  #= Certificate/shop has issuerRef: group: issuers.test
external:
  enabled: true
  type: NodePort  #= Service/shop-broker-1 has type: NodePort
  firstNodePort: 31000  #= Service/shop-broker-1 has nodePort: 31001  #= StatefulSet/shop-broker has name: EXTERNAL_PORT value: 31000
  #= StatefulSet/shop-broker has name: EXTERNAL_HOSTS value: a.test b.test 192.0.2.1
  hosts: [a.test, b.test, 192.0.2.1]  #= Certificate/shop has a.test b.test ipAddresses: 192.0.2.1
