# The user's certificate, on OpenShift.
image:
  pullPolicy: Always  #= StatefulSet/shop-broker has imagePullPolicy: Always
tls:
  secret: mine  #= StatefulSet/shop-broker has name: milena-node secret: secretName: mine
podSecurityContext:
  runAsUser: null  #= * lacks runAsUser:
  runAsGroup: null  #= * lacks runAsGroup:
  fsGroup: null  #= * lacks fsGroup:
# The defaults that an upgrade cannot change.
#= ConfigMap/shop-chart has controllers.separate=false tls.enabled=true auth.enabled=true
#= StatefulSet/shop-broker has storage: 50Gi
