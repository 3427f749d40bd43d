# The REST proxy.
rest:
  enabled: true  #= StatefulSet/shop-broker has --override=milena.rest.listener=https://:8082  #= Service/shop has port: 8082
