import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { Kafka } from "kafkajs";

async function startMilena(t) {
  const milena = spawn("milena", ["start", "--ephemeral"], { stdio: ["ignore", "pipe", "inherit"] });
  t.after(() => milena.kill());
  for await (const line of createInterface(milena.stdout)) {
    return JSON.parse(line).bootstrap_servers.split(",");
  }
  throw new Error("milena did not start");
}

test("writes an order", async (t) => {
  const producer = new Kafka({ brokers: await startMilena(t) }).producer();
  await producer.connect();
  const [written] = await producer.send({ topic: "orders", messages: [{ value: "apples" }] });
  await producer.disconnect();
  assert.equal(written.baseOffset, "0");
});
