// kafkajs over TLS. README.md in the folder above describes the arguments.

import { readFileSync } from "node:fs";
import { argv, stdout } from "node:process";
import kafkajs from "kafkajs";

/**
 * The settings that identify the client.
 *
 * @param {string} mechanism
 * @param {string} username
 * @param {string} secret
 * @returns {Pick<import("kafkajs").KafkaConfig, "ssl" | "sasl">}
 */
function authentication(mechanism, username, secret) {
  const ssl = { ca: readFileSync("ca.crt") };
  if (mechanism === "TLS") {
    return { ssl: { ...ssl, cert: readFileSync("carol.crt"), key: readFileSync("ec.key") } };
  }
  if (mechanism === "OAUTHBEARER") {
    return { ssl, sasl: { mechanism: "oauthbearer", oauthBearerProvider: async () => ({ value: secret }) } };
  }
  const sasl = { mechanism: mechanism.toLowerCase(), username, password: secret };
  return { ssl, sasl: /** @type {import("kafkajs").SASLOptions} */ (sasl) };
}

const [bootstrap, name, user, secret] = argv.slice(2);
const kafka = new kafkajs.Kafka({
  brokers: [bootstrap],
  connectionTimeout: 30_000,
  logLevel: kafkajs.logLevel.NOTHING,
  ...authentication(name, user, secret),
});
const values = readFileSync("values.txt", "utf8").split("\n");

const producer = kafka.producer();
await producer.connect();
await producer.send({ topic: name, messages: values.map((value) => ({ value })) });
await producer.disconnect();

const consumer = kafka.consumer({ groupId: name, maxWaitTimeInMs: 100 });
await consumer.connect();
await consumer.subscribe({ topic: name, fromBeginning: true });
await new Promise((resolve, reject) => {
  consumer.on(consumer.events.CRASH, ({ payload }) => reject(payload.error));
  consumer.on(consumer.events.COMMIT_OFFSETS, ({ payload }) => {
    if (Number(payload.topics[0].partitions[0].offset) === values.length) {
      resolve(undefined);
    }
  });
  consumer.run({ eachMessage: async ({ message }) => void stdout.write(`${message.value}\n`) }).catch(reject);
});
await consumer.disconnect();
