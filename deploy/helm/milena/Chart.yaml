apiVersion: v2
name: milena
description: An independent implementation of Apache Kafka in Rust
type: application
version: 0.1.3
appVersion: 0.1.3
kubeVersion: ">=1.28.0-0"
keywords: [kafka, kraft, streaming]
