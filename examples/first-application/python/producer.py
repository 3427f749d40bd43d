"""Writes an order for each of six customers, and exits with 1 if an order is not acknowledged."""

import os
import sys

from confluent_kafka import KafkaError, Message, Producer

ORDERS = {"ada": "apples", "bob": "bread", "cleo": "cheese", "dan": "dates", "gus": "grapes", "mia": "milk"}


def main() -> None:
    errors: list[KafkaError] = []

    def report(error: KafkaError | None, message: Message) -> None:
        if error is not None:
            errors.append(error)
            return
        customer = (message.key() or b"").decode()
        print(f"wrote {customer} to partition {message.partition()} at offset {message.offset()}")

    producer = Producer(
        {
            "bootstrap.servers": os.environ.get("MILENA_BOOTSTRAP_SERVERS", "localhost:9092"),
            # Java and franz-go have both by default: a retry writes no duplicate, and murmur2 maps keys to partitions.
            "enable.idempotence": True,
            "partitioner": "murmur2_random",
            "delivery.timeout.ms": 120_000,
            "log_level": 4,  # Warnings and errors.
        }
    )
    for customer, item in ORDERS.items():
        producer.produce("orders", key=customer, value=item, on_delivery=report)

    # This waits until `report` has been called for each order.
    producer.flush()
    if errors:
        sys.exit(f"{len(errors)} orders were not acknowledged: {errors[0].str()}")


if __name__ == "__main__":
    main()
