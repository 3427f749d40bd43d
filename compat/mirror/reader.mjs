// Reads a number of records with KafkaJS. README.md in the folder above describes its arguments and output.

import { createRequire } from "node:module";
import { argv, exit, stdout } from "node:process";

// Unlike `import`, this finds the library through NODE_PATH.
/** @type {import("kafkajs")} */
const { Kafka, logLevel } = createRequire(import.meta.url)("kafkajs");

const [bootstrap, topic, groupId, , count] = argv.slice(2);
const kafka = new Kafka({ brokers: [bootstrap], logLevel: logLevel.NOTHING });
const consumer = kafka.consumer({ groupId, maxWaitTimeInMs: 500 });
let left = Number(count);

/**
 * Commits a record's offset, and prints the record.
 *
 * @param {import("kafkajs").EachMessagePayload} payload
 * @returns {Promise<void>}
 */
async function eachMessage({ partition, message }) {
  await consumer.commitOffsets([{ topic, partition, offset: String(BigInt(message.offset) + 1n) }]);
  stdout.write(`${message.offset} ${message.value}\n`);
  left -= 1;
  if (left === 0) {
    exit(0);
  }
}

consumer.on(consumer.events.CRASH, ({ payload }) => {
  if (!payload.restart) {
    throw payload.error;
  }
});
await consumer.connect();
await consumer.subscribe({ topic, fromBeginning: true });
await consumer.run({ autoCommit: false, eachMessage });
