"""Reads a number of records with librdkafka. compat/README.md describes its arguments and output."""

import sys

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition


def main(bootstrap: str, topic: str, group: str, protocol: str, count: str, echo_topic: str = "") -> None:
    is_member = protocol != "none"
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": group,
            "group.protocol": protocol if is_member else "classic",
            "isolation.level": "read_committed",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "check.crcs": True,
        }
    )
    echo = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True}) if echo_topic else None
    if is_member:
        consumer.subscribe([topic])
    else:
        consumer.assign([TopicPartition(topic, 0)])
    for _ in range(int(count)):
        [message] = consumer.consume(1)
        if message.error():
            raise KafkaException(message.error())
        if echo is not None:
            echo.produce(echo_topic, message.value())
            echo.flush()
        if is_member:
            consumer.commit(message=message, asynchronous=False)
        print(message.offset(), (message.value() or b"").decode(), flush=True)
    consumer.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
