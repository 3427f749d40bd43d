"""confluent-kafka's serializers against a schema registry. compat/README.md describes the two phases."""

import json
import sys
from dataclasses import dataclass, field
from datetime import datetime, timezone
from decimal import Decimal
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format, timestamp_pb2

TIMEOUT = 120
COPIES = 3
AVRO_PILOT = '{"type": "record", "name": "air.Pilot", "fields": [{"name": "name", "type": "string"}]}'
AVRO_FLIGHT = """{"type": "record", "name": "air.Flight", "fields": [
    {"name": "pilot", "type": ["null", "air.Pilot"]},
    {"name": "at", "type": {"type": "long", "logicalType": "timestamp-micros"}},
    {"name": "fuel", "type": {"type": "bytes", "logicalType": "decimal", "precision": 25, "scale": 2}}]}"""
JSON_PILOT = '{"type": "string", "pattern": "^(?!auto)"}'
JSON_FLIGHT = '{"title": "Flight", "properties": {"pilot": {"$ref": "pilot.json"}, "fuel": {"type": "integer"}}}'
PROTO_PILOT = """name: "air/pilot.proto" package: "air" syntax: "proto3"
    message_type { name: "Pilot" field { name: "name" number: 1 type: TYPE_STRING label: LABEL_OPTIONAL } }"""
# The record's type follows the entry type of a map, which Python counts in the message indexes.
PROTO_FLIGHT = f"""name: "air/flight.proto" package: "air" syntax: "proto3"
    dependency: ["air/pilot.proto", "{timestamp_pb2.DESCRIPTOR.name}"]
    message_type {{ name: "Flight"
      field {{ name: "seats" number: 1 type: TYPE_MESSAGE type_name: ".air.Flight.SeatsEntry" label: LABEL_REPEATED }}
      nested_type {{ name: "SeatsEntry" options {{ map_entry: true }}
        field {{ name: "key" number: 1 type: TYPE_STRING label: LABEL_OPTIONAL }}
        field {{ name: "value" number: 2 type: TYPE_INT32 label: LABEL_OPTIONAL }} }}
      nested_type {{ name: "Leg"
        field {{ name: "pilot" number: 1 type: TYPE_MESSAGE type_name: ".air.Pilot" label: LABEL_OPTIONAL }}
        field {{ name: "at" number: 2 type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp"
          label: LABEL_OPTIONAL }} }} }}"""


@dataclass
class Case:
    """A value, its JSON in `milena consume --readable`, and the flags with which `milena produce` writes it."""

    name: str
    serialize: Any
    deserialize: Any
    value: Any
    shown: Any
    flags: list[str] = field(default_factory=list)


def with_reference(client: SchemaRegistryClient, kind: str, text: str, name: str, referenced: str) -> Schema:
    client.register_schema(name, Schema(referenced, kind))
    return Schema(text, kind, [SchemaReference(name, name, 1)])


def leg_class() -> Any:
    pool: Any = descriptor_pool.Default()
    for text in PROTO_PILOT, PROTO_FLIGHT:
        pool.Add(text_format.Parse(text, descriptor_pb2.FileDescriptorProto()))
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("air.Flight.Leg"))


def cases(url: str, conf: dict[str, Any]) -> list[Case]:
    writer = SchemaRegistryClient({"url": url})
    # Another client has another cache.
    reader = SchemaRegistryClient({"url": url})
    avro = with_reference(writer, "AVRO", AVRO_FLIGHT, "air.Pilot", AVRO_PILOT)
    json_schema = with_reference(writer, "JSON", JSON_FLIGHT, "pilot.json", JSON_PILOT)
    leg = leg_class()
    fuel = "12345678901234567890123.40"
    flight = {"pilot": {"name": "Zoë"}, "at": datetime(2026, 12, 1, tzinfo=timezone.utc)}
    shown = {**flight, "at": "2026-12-01T00:00:00Z"}
    document = {"pilot": "Al", "fuel": 10**18 + 1}
    return [
        Case(
            "avro",
            AvroSerializer(writer, avro, conf=conf),
            AvroDeserializer(reader),
            {**flight, "fuel": Decimal(fuel)},
            {**shown, "fuel": fuel},
        ),
        Case(
            "bytes", AvroSerializer(writer, '"bytes"', conf=conf), AvroDeserializer(reader), b"\xffbytes", "\xffbytes"
        ),
        Case(
            "json",
            JSONSerializer(json_schema, writer, conf=conf),
            JSONDeserializer(None, schema_registry_client=reader),
            document,
            document,
        ),
        Case(
            "protobuf",
            ProtobufSerializer(leg, writer, conf),
            ProtobufDeserializer(leg, {}, reader),
            leg(**flight),
            shown,
            ["--value-message=air.Flight.Leg"],
        ),
    ]


def write(producer: Producer, topic: str, case: Case) -> None:
    headers: Any = []
    value = case.serialize(case.value, SerializationContext(topic, MessageField.VALUE, headers))
    producer.produce(topic, value, headers=headers, partition=0)
    flags = case.flags + (["--schema-id-header"] if headers else [])
    print(json.dumps({"topic": topic, "value": case.shown, "flags": flags}))


def read(consumer: Consumer, topic: str, case: Case) -> None:
    consumer.assign([TopicPartition(topic, 0, 0)])
    records = consumer.consume(COPIES, TIMEOUT)
    assert len(records) == COPIES, topic
    for record in records:
        assert bool(record.headers()) == topic.endswith("header"), topic
        value = case.deserialize(record.value(), SerializationContext(topic, MessageField.VALUE, record.headers()))
        assert value == case.value, (topic, value)


def main(phase: str, servers: str, url: str) -> None:
    producer = Producer({"bootstrap.servers": servers})
    consumer = Consumer(
        {"bootstrap.servers": servers, "group.id": "serializers", "enable.auto.commit": False, "fetch.wait.max.ms": 10}
    )
    places: dict[str, dict[str, Any]] = {"prefix": {}, "header": {"schema.id.serializer": header_schema_id_serializer}}
    for place, conf in places.items():
        for case in cases(url, conf):
            if phase == "write":
                write(producer, f"{case.name}-{place}", case)
            else:
                read(consumer, f"{case.name}-{place}", case)
    assert producer.flush(TIMEOUT) == 0
    consumer.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
