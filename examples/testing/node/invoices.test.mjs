// Start the broker, then run `node --test` in this directory:
//   plait serve --testing --testing-definitions plait.toml --sqs 127.0.0.1:9324 --data /tmp/plait-testing
import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";

const { PLAIT_HTTP = "127.0.0.1:4152", SQS = "127.0.0.1:9324" } = process.env;

async function post(url, headers, body) {
  const response = await fetch(url, { method: "POST", headers, body: JSON.stringify(body) });
  assert.ok(response.ok, await response.clone().text());
  return response.json();
}

const control = (path, body = {}) =>
  post(`http://${PLAIT_HTTP}/api/v1/testing/${path}`, { "Content-Type": "application/json" }, body);

// An application would use the AWS SDK. This keeps the example free of dependencies.
const sqs = (action, body) =>
  post(
    `http://${SQS}/`,
    { "Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": `AmazonSQS.${action}` },
    { QueueUrl: `http://${SQS}/000000000000/invoices`, ...body },
  );

async function work() {
  const { Messages = [] } = await sqs("ReceiveMessage");
  for (const { ReceiptHandle } of Messages) await sqs("DeleteMessage", { ReceiptHandle });
  return Messages.map((message) => message.Body);
}

beforeEach(() => control("reset"));

test("a delayed message arrives after 15 minutes", async () => {
  await sqs("SendMessage", { MessageBody: "42", DelaySeconds: 900 });
  assert.deepEqual(await work(), []);
  await control("time", { ms: 900_000 });
  assert.deepEqual(await work(), ["42"]);
});

test("a deleted message comes again", async () => {
  await control("faults", { kind: "duplicate", name: "invoices" });
  await sqs("SendMessage", { MessageBody: "42" });
  assert.deepEqual([await work(), await work(), await work()], [["42"], ["42"], []]);
  await control("drain/invoices");
});
