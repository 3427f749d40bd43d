# Three nodes, each a broker and a controller. Clients in the namespace use milena:9092.
# It needs Kubernetes 1.28 or later. Set both images, the cluster id and the volume size first; see docs/reference/kubernetes.md.
apiVersion: v1
kind: Service
metadata:
  name: milena
  labels: {app.kubernetes.io/name: milena}
spec:
  clusterIP: None
  # The nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: milena}
  ports:
    - {name: kafka, port: 9092}
    - {name: controller, port: 9093}
    - {name: metrics, port: 9404}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: milena
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: milena}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: milena
spec:
  serviceName: milena
  replicas: 3
  # The first node alone has no majority, so it would never be ready.
  podManagementPolicy: Parallel
  # milena-rollout replaces the pods. Kubernetes would stop one even while another is down.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  # The pause between two restarts, in which the clients' DNS caches expire.
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: milena}
  template:
    metadata:
      labels: {app.kubernetes.io/name: milena}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9404"}
    spec:
      terminationGracePeriodSeconds: 300
      # A service named kafka would add KAFKA_* variables, which are settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: milena}
      # A spread constraint for zones would turn off the one above on machines without that label.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: milena}
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: milena}
      containers:
        - name: milena
          image: milena:0.1.3
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: controller, containerPort: 9093}
            - {name: metrics, containerPort: 9404}
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: KAFKA_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - {name: DOMAIN, value: "milena.$(NAMESPACE).svc"}
            - {name: CLUSTER_ID, value: bWlsZW5hLWs4cy1kZW1vMQ}
            - {name: KAFKA_PROCESS_ROLES, value: "broker,controller"}
            - name: KAFKA_CONTROLLER_QUORUM_VOTERS
              value: 0@milena-0.$(DOMAIN):9093,1@milena-1.$(DOMAIN):9093,2@milena-2.$(DOMAIN):9093
            # Once the quorum is dynamic, a pod that is not a voter adds itself.
            - {name: KAFKA_CONTROLLER_QUORUM_AUTO_JOIN_ENABLE, value: "true"}
            - {name: KAFKA_CONTROLLER_LISTENER_NAMES, value: CONTROLLER}
            - {name: KAFKA_LISTENERS, value: "PLAINTEXT://:9092,CONTROLLER://:9093"}
            - name: KAFKA_ADVERTISED_LISTENERS
              value: PLAINTEXT://$(POD).$(DOMAIN):9092,CONTROLLER://$(POD).$(DOMAIN):9093
            - {name: KAFKA_LOG_DIRS, value: /var/lib/kafka/data/logs}
            - {name: KAFKA_DEFAULT_REPLICATION_FACTOR, value: "3"}
            - {name: KAFKA_MIN_INSYNC_REPLICAS, value: "2"}
            # It has the names of topics, groups and users. If you add an authorizer, limit this port with a NetworkPolicy.
            - {name: KAFKA_MILENA_METRICS_LISTENER, value: "http://:9404"}
            # For `kubectl port-forward milena-0 9080`.
            - {name: KAFKA_MILENA_CONSOLE_LISTENER, value: "localhost:9080"}
            - {name: MILENA_LOG_FORMAT, value: json}
          # It responds during log recovery, so no startup probe is needed.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          # Updates and evictions wait until the last restarted node has caught up.
          readinessProbe:
            httpGet: {path: "/readyz?replicas=in-sync", port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          # Most of the memory is for the page cache.
          resources:
            requests: {cpu: 500m, memory: 1Gi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kafka/data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 50Gi}
---
# Replaces the outdated pods, each while all others are in sync. Its log has what it waits for.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: milena-rollout
spec:
  # No deadline: it is ready only when all nodes are up to date and ready.
  progressDeadlineSeconds: 2147483647
  selector:
    matchLabels: {app.kubernetes.io/name: milena-rollout}
  template:
    metadata:
      labels: {app.kubernetes.io/name: milena-rollout}
    spec:
      serviceAccountName: milena-rollout
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: rollout
          image: milena:0.1.3
          command: [milena, kubernetes, rollout, milena]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          readinessProbe:
            httpGet: {path: /readyz, port: 9404}
            periodSeconds: 2
            failureThreshold: 1
          resources:
            requests: {cpu: 10m, memory: 32Mi}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: milena-rollout
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: milena-rollout
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [milena]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [""], resources: [pods], verbs: [delete], resourceNames: [milena-0, milena-1, milena-2]}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: [milena-0, milena-1, milena-2]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: milena-rollout
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: milena-rollout}
subjects:
  - {kind: ServiceAccount, name: milena-rollout}
