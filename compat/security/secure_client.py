"""librdkafka over TLS. README.md in the folder above describes the arguments."""

import sys
import time
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer


def authentication(mechanism: str, user: str, secret: str) -> dict[str, Any]:
    """The settings that identify the client."""
    if mechanism == "TLS":
        return {"security.protocol": "SSL", "ssl.certificate.location": "carol.crt", "ssl.key.location": "ec.key"}
    sasl = {"security.protocol": "SASL_SSL", "sasl.mechanism": mechanism}
    if mechanism == "OAUTHBEARER":
        return {**sasl, "oauth_cb": lambda _config: (secret, time.time() + 600)}
    return {**sasl, "sasl.username": user, "sasl.password": secret}


def main(bootstrap: str, name: str, user: str, secret: str) -> None:
    """Produces the values, and prints them as they are consumed."""
    config = {"bootstrap.servers": bootstrap, "ssl.ca.location": "ca.crt", **authentication(name, user, secret)}
    values = Path("values.txt").read_bytes().splitlines()
    producer = Producer({**config, "enable.idempotence": True})
    for value in values:
        producer.produce(name, value)
    producer.flush()

    consumer = Consumer({**config, "group.id": name, "auto.offset.reset": "earliest"})
    consumer.subscribe([name])
    for message in consumer.consume(len(values), 100):
        if message.error():
            raise KafkaException(message.error())
        print((message.value() or b"").decode())
    consumer.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
