# One open node, for development.
brokers: {replicas: 1}
tls: {enabled: false}
auth: {enabled: false, allowAnonymousFromOutside: true}
external: {enabled: true, type: NodePort, firstNodePort: 9094}
healing: {enabled: true}
minReadySeconds: 1
rest: {enabled: true}
