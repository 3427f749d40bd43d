"""Prints orders as a member of the group `billing`, until Ctrl-C or SIGTERM."""

import os
import signal
import sys
import threading

from confluent_kafka import Consumer, KafkaException, Message, TopicPartition


def report(change: str, partitions: list[TopicPartition]) -> None:
    if partitions:
        print(change, sorted(partition.partition for partition in partitions), flush=True)


def process(message: Message) -> None:
    customer = (message.key() or b"").decode()
    item = (message.value() or b"").decode()
    print(f"partition {message.partition()} offset {message.offset()}: {customer} ordered {item}", flush=True)


def main() -> None:
    # A flag, unlike a KeyboardInterrupt, lets the current order finish.
    stopping = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: stopping.set())

    consumer = Consumer(
        {
            "bootstrap.servers": os.environ.get("MILENA_BOOTSTRAP_SERVERS", "localhost:9092"),
            "group.id": "billing",
            "group.protocol": "consumer",
            "auto.offset.reset": "earliest",
            # Only the offsets that `store_offsets` has marked as processed are committed.
            "enable.auto.offset.store": False,
            "log_level": 4,  # Warnings and errors.
        }
    )
    consumer.subscribe(
        ["orders"],
        on_assign=lambda _, partitions: report("assigned", partitions),
        on_revoke=lambda _, partitions: report("revoked", partitions),
    )
    try:
        while not stopping.is_set():
            message = consumer.poll(0.5)
            if message is None:
                continue
            if error := message.error():
                if error.fatal():
                    raise KafkaException(error)
                print(error.str(), file=sys.stderr)
                continue
            process(message)
            consumer.store_offsets(message)
    finally:
        # This commits the offsets and leaves the group.
        consumer.close()


if __name__ == "__main__":
    main()
