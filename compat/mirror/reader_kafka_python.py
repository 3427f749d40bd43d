"""Reads a number of records with kafka-python. compat/README.md describes its arguments and output."""

import sys
from itertools import islice

# The library has an environment of its own, and no type annotations.
from kafka import KafkaConsumer  # type: ignore[import-untyped]


def main(bootstrap: str, topic: str, group: str, _protocol: str, count: str) -> None:
    consumer = KafkaConsumer(
        topic,
        bootstrap_servers=bootstrap,
        group_id=group,
        isolation_level="read_committed",
        auto_offset_reset="earliest",
        enable_auto_commit=False,
    )
    for record in islice(consumer, int(count)):
        consumer.commit()
        print(record.offset, record.value.decode(), flush=True)
    consumer.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
