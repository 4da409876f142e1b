// The SDK compares the MD5 of bodies and attributes on every send and receive, and throws if one differs.

import java.net.URI;
import java.util.*;
import software.amazon.awssdk.core.SdkBytes;
import software.amazon.awssdk.services.sns.SnsClient;
import software.amazon.awssdk.services.sqs.SqsClient;
import software.amazon.awssdk.services.sqs.model.*;

public class Checksums {
    static final List<String> BODIES =
        List.of("plain", " <a b=\"c\">&amp;\r\n\t\\ ", "\u00e9\u4e16\ud83d\ude00", "x".repeat(200_000));
    static final Map<String, MessageAttributeValue> ATTRIBUTES = Map.of(
        "text", text("String", "\u00e9\r\n\ud83d\ude00"),
        "Zone", text("String.custom", "sorts before lower case"),
        "app.count", text("Number", "42"),
        "app.price", text("Number.float", "1.50"),
        "bytes", MessageAttributeValue.builder().dataType("Binary.gif")
            .binaryValue(SdkBytes.fromByteArray(new byte[] {0, -1, 13})).build());

    public static void main(String[] arguments) {
        var endpoint = URI.create(arguments[0]);
        try (var sqs = SqsClient.builder().endpointOverride(endpoint).build();
             var sns = SnsClient.builder().endpointOverride(endpoint).build()) {
            var url = sqs.createQueue(r -> r.queueName("java")).queueUrl();
            for (var body : BODIES) {
                sqs.sendMessage(r -> r.queueUrl(url).messageBody(body).messageAttributes(ATTRIBUTES));
                expect(sqs, url, "All", body, ATTRIBUTES.keySet());
                var entry = SendMessageBatchRequestEntry.builder().id("a").messageBody(body).messageAttributes(ATTRIBUTES);
                equal(1, sqs.sendMessageBatch(r -> r.queueUrl(url).entries(entry.build())).successful().size());
                expect(sqs, url, "app.*", body, Set.of("app.count", "app.price"));
            }

            // A duplicate is answered with the digests of its own content.
            var fifo = sqs.createQueue(r -> r.queueName("java.fifo").attributesWithStrings(Map.of("FifoQueue", "true"))).queueUrl();
            for (var body : BODIES) {
                sqs.sendMessage(r -> r.queueUrl(fifo).messageBody(body).messageGroupId("g").messageDeduplicationId("d"));
            }
            expect(sqs, fifo, "All", BODIES.get(0), Set.of());

            var topic = sns.createTopic(r -> r.name("java")).topicArn();
            var arn = sqs.getQueueAttributes(r -> r.queueUrl(url).attributeNames(QueueAttributeName.QUEUE_ARN))
                .attributes().get(QueueAttributeName.QUEUE_ARN);
            sns.subscribe(r -> r.topicArn(topic).protocol("sqs").endpoint(arn).attributes(Map.of("RawMessageDelivery", "true")));
            var count = software.amazon.awssdk.services.sns.model.MessageAttributeValue.builder().dataType("Number").stringValue("7");
            sns.publish(r -> r.topicArn(topic).message(BODIES.get(2)).messageAttributes(Map.of("count", count.build())));
            expect(sqs, url, "All", BODIES.get(2), Set.of("count"));

            try {
                sqs.getQueueUrl(r -> r.queueName("missing"));
                throw new AssertionError("found a missing queue");
            } catch (QueueDoesNotExistException error) {
                equal("AWS.SimpleQueueService.NonExistentQueue", error.awsErrorDetails().errorCode());
            }
        }
        System.out.println("passed");
    }

    static void expect(SqsClient sqs, String url, String filter, String body, Set<String> names) {
        var messages = sqs.receiveMessage(
            r -> r.queueUrl(url).waitTimeSeconds(20).maxNumberOfMessages(10).messageAttributeNames(filter)).messages();
        equal(1, messages.size());
        var message = messages.get(0);
        equal(body, message.body());
        equal(names, message.messageAttributes().keySet());
        sqs.deleteMessage(r -> r.queueUrl(url).receiptHandle(message.receiptHandle()));
    }

    static MessageAttributeValue text(String type, String value) {
        return MessageAttributeValue.builder().dataType(type).stringValue(value).build();
    }

    static void equal(Object expected, Object actual) {
        if (!expected.equals(actual)) throw new AssertionError("expected " + expected + ", got " + actual);
    }
}
