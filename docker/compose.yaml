# Three nodes, each a broker and a controller:
#   docker compose -f docker/compose.yaml up --build --wait
# Clients on the host use localhost:19092,localhost:29092,localhost:39092. Other containers use milena-1:9092 and so on.
# The console is at http://localhost:19080 and the schema registry at http://localhost:18081, and likewise on the other nodes.
name: milena

x-node: &node
  build:
    context: ..
    dockerfile: docker/Dockerfile
  restart: unless-stopped
  # Whether this node serves clients. The health of the whole cluster would mark all containers while one is stopped.
  healthcheck:
    test: [CMD, sh, -c, "printf 'GET /readyz HTTP/1.0\\r\\n\\r\\n' | nc localhost 9080 | grep -q '^HTTP/1.. 200'"]
    interval: 5s
    retries: 12

x-settings: &settings
  CLUSTER_ID: bWlsZW5hLWNvbXBvc2UtMQ
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@milena-1:9093,2@milena-2:9093,3@milena-3:9093
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9093,HOST://:9094
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,HOST:PLAINTEXT
  KAFKA_LOG_DIRS: /var/lib/kafka/data
  KAFKA_DEFAULT_REPLICATION_FACTOR: "3"
  KAFKA_MIN_INSYNC_REPLICAS: "2"
  KAFKA_MILENA_CONSOLE_LISTENER: http://:9080
  KAFKA_MILENA_METRICS_LISTENER: default
  KAFKA_MILENA_REGISTRY_LISTENER: http://:8081

services:
  milena-1:
    <<: *node
    ports: ["127.0.0.1:19092:9094", "127.0.0.1:19080:9080", "127.0.0.1:18081:8081"]
    volumes: ["data-1:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: "1"
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://milena-1:9092,CONTROLLER://milena-1:9093,HOST://localhost:19092
  milena-2:
    <<: *node
    ports: ["127.0.0.1:29092:9094", "127.0.0.1:29080:9080", "127.0.0.1:28081:8081"]
    volumes: ["data-2:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: "2"
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://milena-2:9092,CONTROLLER://milena-2:9093,HOST://localhost:29092
  milena-3:
    <<: *node
    ports: ["127.0.0.1:39092:9094", "127.0.0.1:39080:9080", "127.0.0.1:38081:8081"]
    volumes: ["data-3:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: "3"
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://milena-3:9092,CONTROLLER://milena-3:9093,HOST://localhost:39092

volumes:
  data-1:
  data-2:
  data-3:
