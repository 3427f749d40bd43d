//! A schema registry with Confluent's HTTP API, whose state is the `_schemas` topic.
