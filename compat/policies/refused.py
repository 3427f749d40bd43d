"""refused.py BOOTSTRAP LEADER: librdkafka tries to harm the protected topics `orders` and `table`.

LEADER is `milena` or `kafka`, which does not protect records from DeleteRecords.
"""

import sys
from collections.abc import Mapping
from concurrent.futures import Future
from typing import Any

from confluent_kafka import OFFSET_END, KafkaError, KafkaException, TopicPartition
from confluent_kafka import admin as admin_module

# The package does not declare all of the classes that it exports.
api: Any = admin_module


def expect_refusal(what: str, futures: Mapping[Any, Future[Any]]) -> None:
    (future,) = futures.values()
    error = future.exception()
    if not isinstance(error, KafkaException) or error.args[0].code() != KafkaError.POLICY_VIOLATION:
        sys.exit(f"{what}: expected POLICY_VIOLATION, got {error}")


def main(bootstrap: str, leader: str) -> None:
    admin = api.AdminClient({"bootstrap.servers": bootstrap})
    expect_refusal("deletion", admin.delete_topics(["orders"]))
    expect_refusal("creation", admin.create_topics([api.NewTopic("new", 1, 1)], validate_only=True))
    expect_refusal("partitions", admin.create_partitions([api.NewPartitions("orders", 3)]))
    if leader == "milena":
        expect_refusal("records", admin.delete_records([TopicPartition("orders", 0, OFFSET_END)]))

    for kind, name, operation, key, value in [
        ("topic", "orders", "SET", "retention.ms", "7"),
        ("topic", "orders", "DELETE", "retention.ms", None),
        ("topic", "orders", "APPEND", "cleanup.policy", "compact"),
        ("topic", "table", "SUBTRACT", "cleanup.policy", "compact"),
        ("broker", "1", "SET", "log.retention.bytes", "1"),
    ]:
        entry = api.ConfigEntry(key, value, incremental_operation=api.AlterConfigOpType[operation])
        resource = api.ConfigResource(kind, name, incremental_configs=[entry])
        expect_refusal(f"{operation} {key}", admin.incremental_alter_configs([resource]))

    for name in ["orders", "table"]:
        resource = api.ConfigResource("topic", name, set_config={"segment.ms": "60000"})
        expect_refusal(f"omission in {name}", admin.alter_configs([resource]))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2])
