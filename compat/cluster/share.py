"""A librdkafka member of a share group. compat/README.md describes its arguments and output."""

import json
import sys
import time
from collections import defaultdict

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer


def emit(**event: object) -> None:
    print(json.dumps(event), flush=True)


def poll_and_commit(consumer: ShareConsumer) -> None:
    accepted: dict[int, list[int]] = defaultdict(list)
    for message in consumer.poll(1.0):
        partition, offset, value = message.partition(), message.offset(), message.value()
        if message.error() or partition is None or offset is None or value is None:
            sys.exit(f"an unreadable record: {message.error()}")
        released = offset % 7 == 0 and message.delivery_count() == 1
        emit(name="record_data", partition=partition, offset=offset, value=value.decode(), released=released)
        time.sleep(0.005)
        consumer.acknowledge(message, AcknowledgeType.RELEASE if released else AcknowledgeType.ACCEPT)
        if not released:
            accepted[partition].append(offset)
    for committed, error in consumer.commit_sync().items():
        partitions = [{"partition": committed.partition, "offsets": accepted[committed.partition]}]
        emit(name="offsets_acknowledged", success=error is None, partitions=partitions)


def main(bootstrap: str, topic: str) -> None:
    config = {"bootstrap.servers": bootstrap, "group.id": topic, "share.acknowledgement.mode": "explicit"}
    consumer = ShareConsumer(config)
    consumer.subscribe([topic])
    while True:
        try:
            poll_and_commit(consumer)
        except KafkaException as error:
            if error.args[0].fatal():
                raise
            print(error, file=sys.stderr, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
