//! Views of a Kafka cluster that the command line and the web console share.
