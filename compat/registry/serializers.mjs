// The two JavaScript clients of a schema registry. compat/README.md describes the two phases.

import assert from "node:assert/strict";
import console from "node:console";
import process from "node:process";

import confluent from "@confluentinc/schemaregistry";
import community from "@kafkajs/confluent-schema-registry";
import kafkajs from "kafkajs";

const COPIES = 3;
const VALUE = { pilot: "Zoë", seats: 180 };
const SCHEMAS = {
  AVRO: `{"type": "record", "name": "Flight", "namespace": "air",
    "fields": [{"name": "pilot", "type": "string"}, {"name": "seats", "type": "int"}]}`,
  JSON: '{"type": "object", "properties": {"pilot": {"type": "string"}, "seats": {"type": "integer"}}}',
  PROTOBUF: 'syntax = "proto3"; package air; message Flight { string pilot = 1; int32 seats = 2; }',
};
const [phase, server, url] = process.argv.slice(2);

function confluentCase(schemaType, Serializer, Deserializer, inHeader) {
  const topic = `confluent-${schemaType}-${inHeader ? "header" : "prefix"}`;
  const client = new confluent.SchemaRegistryClient({ baseURLs: [url] });
  const conf = { useLatestVersion: true, schemaIdSerializer: inHeader ? confluent.HeaderSchemaIdSerializer : undefined };
  return {
    topic,
    flags: inHeader ? ["--schema-id-header"] : [],
    async serialize(headers) {
      await client.register(`${topic}-value`, { schemaType, schema: SCHEMAS[schemaType] }, false);
      const serializer = new Serializer(client, confluent.SerdeType.VALUE, conf);
      return serializer.serialize(topic, VALUE, headers);
    },
    deserialize: ({ value, headers }) =>
      new Deserializer(client, confluent.SerdeType.VALUE, {}).deserialize(topic, value, headers),
  };
}

function communityCase(type) {
  const topic = `kafkajs-${type}`;
  const registry = new community.SchemaRegistry({ host: url });
  return {
    topic,
    flags: [],
    omitsIndexes: type === "PROTOBUF",
    async serialize() {
      const { id } = await registry.register({ type, schema: SCHEMAS[type] }, { subject: `${topic}-value` });
      return registry.encode(id, VALUE);
    },
    deserialize: ({ value }) => registry.decode(value),
  };
}

async function write(kafka, cases) {
  const producer = kafka.producer();
  await producer.connect();
  for (const { topic, flags, omitsIndexes, serialize } of cases) {
    const headers = {};
    await producer.send({ topic, messages: [{ value: await serialize(headers), headers, partition: 0 }] });
    console.log(JSON.stringify({ topic, value: VALUE, flags, omitsIndexes }));
  }
  await producer.disconnect();
}

async function read(kafka, cases) {
  const consumer = kafka.consumer({ groupId: "serializers", maxWaitTimeInMs: 100 });
  await consumer.connect();
  await consumer.subscribe({ topics: cases.map(({ topic }) => topic), fromBeginning: true });
  const records = [];
  await new Promise((resolve, reject) => {
    const eachMessage = async (record) => records.push(record) === COPIES * cases.length && resolve();
    consumer.run({ eachMessage }).catch(reject);
  });
  await consumer.disconnect();
  for (const { topic, message } of records) {
    const { pilot, seats } = await cases.find((it) => it.topic === topic).deserialize(message);
    assert.deepEqual({ pilot, seats }, VALUE, topic);
  }
}

const cases = Object.keys(SCHEMAS).map(communityCase);
for (const inHeader of [false, true]) {
  cases.push(confluentCase("AVRO", confluent.AvroSerializer, confluent.AvroDeserializer, inHeader));
  cases.push(confluentCase("JSON", confluent.JsonSerializer, confluent.JsonDeserializer, inHeader));
}
const kafka = new kafkajs.Kafka({ brokers: [server], logLevel: kafkajs.logLevel.NOTHING });
await { write, read }[phase](kafka, cases);
