"""librdkafka's load on a cluster. README.md in the folder above describes the history that it prints.

Arguments: the bootstrap servers, the topic, a group protocol that is ignored, and KEY=VALUE settings of all clients.
"""

import itertools
import logging
import os
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

T = TypeVar("T")

BOOTSTRAP, TOPIC = sys.argv[1:3]
PARTITIONS = 3
ABORT_EVERY = 4
# These end before the first fault. With offsets, a transaction can hang when its coordinators are killed, on Kafka too.
TRANSACTIONS_WITH_OFFSETS = 4
# Longer than any outage, so that the client's own retries never give up.
TIMEOUT_MS = 600_000
COMMON: dict[str, Any] = {
    "bootstrap.servers": BOOTSTRAP,
    # With re-bootstrapping, librdkafka 2.x may never send the offsets of a transaction.
    "metadata.recovery.strategy": "none",
    **dict(setting.split("=", 1) for setting in sys.argv[4:]),
}
# The errors of a coordinator that is moving. librdkafka leaves the retry of an offset request to the application.
COORDINATOR_ERRORS = {
    KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
    KafkaError.COORDINATOR_NOT_AVAILABLE,
    KafkaError.NOT_COORDINATOR,
    KafkaError.REQUEST_TIMED_OUT,
    KafkaError.UNSTABLE_OFFSET_COMMIT,
    KafkaError._TIMED_OUT,
    KafkaError._TIMED_OUT_QUEUE,
    KafkaError._TRANSPORT,
    KafkaError._WAIT_COORD,
}

stopping = threading.Event()
stopping_low_acks = threading.Event()
slowdown = 1
# By producer.
unacknowledged: dict[str, set[str]] = {}


def report(name: str, event: str) -> None:
    """Prints a line with one write, so that the lines of different threads do not mix."""
    os.write(sys.stdout.fileno(), f"{name} {event}\n".encode())


def retry(call: Callable[[], T]) -> T:
    while True:
        try:
            return call()
        except KafkaException as exception:
            error = exception.args[0]
            if error.txn_requires_abort() or not (error.retriable() or error.code() in COORDINATOR_ERRORS):
                raise
            time.sleep(0.1)


def new_producer(settings: dict[str, Any]) -> Producer:
    return Producer({**COMMON, "message.timeout.ms": TIMEOUT_MS, **settings})


def new_consumer(name: str) -> Consumer:
    return Consumer(
        {
            **COMMON,
            "group.id": f"{TOPIC}-{name}",
            "session.timeout.ms": 120_000,
            "isolation.level": "read_committed",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
    )


def send(producer: Producer, name: str, transaction: int, sequence: int) -> None:
    value = f"{name}:{transaction}:{sequence}"
    unacknowledged.setdefault(name, set()).add(value)

    def on_delivery(error: KafkaError | None, message: Message) -> None:
        unacknowledged[name].discard(value)
        report(name, f"error {error}" if error else f"ack {message.partition()} {message.offset()} {value}")

    producer.produce(TOPIC, value.encode(), partition=sequence % PARTITIONS, on_delivery=on_delivery)


def fetch_offsets(consumer: Consumer, name: str, partitions: list[int]) -> None:
    def fetch() -> list[TopicPartition]:
        return checked(consumer.committed([TopicPartition(TOPIC, partition) for partition in partitions], timeout=5))

    for committed in retry(fetch):
        report(name, f"fetch-offset {committed.partition} {max(committed.offset, -1)}")


def commit_offsets(consumer: Consumer, name: str, offsets: dict[int, int]) -> None:
    def commit() -> list[TopicPartition]:
        partitions = [TopicPartition(TOPIC, partition, offset) for partition, offset in offsets.items()]
        return checked(consumer.commit(offsets=partitions, asynchronous=False))

    for committed in retry(commit):
        report(name, f"commit-offset {committed.partition} {committed.offset}")


def checked(partitions: list[TopicPartition]) -> list[TopicPartition]:
    for partition in partitions:
        if partition.error:
            raise KafkaException(partition.error)
    return partitions


def renumbering_logger(name: str) -> logging.Logger:
    """If a request overtakes a rejected one, librdkafka resends all unacknowledged records in a new epoch."""

    def note(line: logging.LogRecord) -> bool:
        if line.getMessage().endswith("in-flight requests: skipped sequence numbers"):
            for value in unacknowledged[name]:
                report(name, f"renumber {value}")
        return True

    logger = logging.Logger(name)
    logger.addFilter(note)
    logger.addHandler(logging.StreamHandler())
    return logger


def produce(name: str) -> None:
    logs = {"debug": "eos", "logger": renumbering_logger(name)}
    producer = new_producer({"enable.idempotence": True, "compression.type": "zstd", **logs})
    for sequence in itertools.count():
        send(producer, name, 0, sequence)
        producer.poll(0)
        if stopping.wait(0.01 * slowdown):
            break
    producer.flush()


def produce_with_acks(acks: int, name: str) -> None:
    producer = new_producer({"acks": acks})
    for sequence in itertools.count():
        send(producer, name, 0, sequence)
        producer.poll(0)
        if stopping_low_acks.wait(0.05):
            break
    producer.flush()


def transact(name: str) -> None:
    producer = new_producer({"transactional.id": f"{TOPIC}-{name}", "transaction.timeout.ms": TIMEOUT_MS})
    group = new_consumer(name)
    retry(producer.init_transactions)
    for transaction in itertools.count(1):
        producer.begin_transaction()
        for index in range(PARTITIONS):
            send(producer, name, transaction, transaction * PARTITIONS + index)
        if transaction <= TRANSACTIONS_WITH_OFFSETS:
            offsets = [TopicPartition(TOPIC, 0, transaction)]
            retry(partial(producer.send_offsets_to_transaction, offsets, group.consumer_group_metadata()))
        producer.flush()
        if transaction % ABORT_EVERY == 0:
            retry(producer.abort_transaction)
        else:
            retry(producer.commit_transaction)
            report(name, f"commit-transaction {transaction}")
            if transaction <= TRANSACTIONS_WITH_OFFSETS:
                report(name, f"commit-offset 0 {transaction}")
        if stopping.wait(0.05 * slowdown):
            break
        fetch_offsets(group, name, [0])


def consume(name: str) -> None:
    consumer = new_consumer(name)
    consumer.subscribe([TOPIC])
    while True:
        offsets: dict[int, int] = {}
        for message in consumer.consume(1000, timeout=0.1):
            partition, offset, value = message.partition(), message.offset(), message.value()
            if message.error() or partition is None or offset is None or value is None:
                raise KafkaException(message.error())
            report(name, f"read {partition} {offset} {value.decode()}")
            offsets[partition] = offset + 1
        if offsets:
            fetch_offsets(consumer, name, list(offsets))
            commit_offsets(consumer, name, offsets)


def run(name: str, worker: Callable[[str], None]) -> None:
    try:
        worker(name)
    except Exception as error:
        report(name, f"error {error!r}")
        raise
    report(name, "done")


def main() -> None:
    global slowdown
    for role, worker in [("idempotent", produce), ("transactional", transact), ("consumer", consume)]:
        threading.Thread(target=run, args=(f"librdkafka-{role}", worker)).start()
    for line in sys.stdin:
        if line == "stop\n":
            stopping.set()
        elif line == "start-low-acks\n":
            for acks in 0, 1:
                threading.Thread(target=run, args=(f"librdkafka-acks-{acks}", partial(produce_with_acks, acks))).start()
        elif line == "stop-low-acks\n":
            stopping_low_acks.set()
        else:
            slowdown = int(line)
    os._exit(0)


if __name__ == "__main__":
    main()
