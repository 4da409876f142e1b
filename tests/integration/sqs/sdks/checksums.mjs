// The SDK compares the MD5 of bodies on every send and receive, and throws if one differs.

import assert from "node:assert/strict";
import { SNS } from "@aws-sdk/client-sns";
import { QueueDoesNotExist, SQS } from "@aws-sdk/client-sqs";
import { Consumer } from "sqs-consumer";

const endpoint = process.argv[2];
const [sqs, sns] = [new SQS({ endpoint }), new SNS({ endpoint })];
const bodies = ["plain", ' <a b="c">&amp;\r\n\t\\ ', "é世😀", "x".repeat(200_000)];
const MessageAttributes = {
  text: { DataType: "String", StringValue: "é😀" },
  bytes: { DataType: "Binary", BinaryValue: new Uint8Array([0, 255, 13]) },
};

const { QueueUrl } = await sqs.createQueue({ QueueName: "javascript" });
const { Attributes } = await sqs.getQueueAttributes({ QueueUrl, AttributeNames: ["QueueArn"] });
const { TopicArn } = await sns.createTopic({ Name: "javascript" });
await sns.subscribe({ TopicArn, Protocol: "sqs", Endpoint: Attributes.QueueArn, Attributes: { RawMessageDelivery: "true" } });

for (const body of bodies) {
  await sqs.sendMessage({ QueueUrl, MessageBody: body, MessageAttributes });
  await sns.publish({ TopicArn, Message: body, MessageAttributes });
}
const Entries = bodies.map((MessageBody, n) => ({ Id: `${n}`, MessageBody, MessageAttributes }));
assert.equal((await sqs.sendMessageBatch({ QueueUrl, Entries })).Successful.length, bodies.length);

const expected = [...bodies, ...bodies, ...bodies];
const received = [];
const consumer = Consumer.create({
  sqs,
  queueUrl: QueueUrl,
  batchSize: 10,
  messageAttributeNames: ["All"],
  handleMessage: async (message) => message,
});
await new Promise((resolve, reject) => {
  consumer.on("error", reject);
  consumer.on("message_processed", (message) => received.push(message) === expected.length && resolve());
  consumer.start();
});
consumer.stop({ abort: true });
assert.deepEqual(received.map((message) => message.Body).sort(), expected.sort());
for (const message of received) assert.deepEqual(message.MessageAttributes, MessageAttributes);

await assert.rejects(sqs.getQueueUrl({ QueueName: "missing" }), QueueDoesNotExist);
console.log("passed");
