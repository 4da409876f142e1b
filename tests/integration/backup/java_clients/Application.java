// An application on the Java clients of four protocols. The step "before" leaves work unfinished on the source, and
// "after" continues it. Arguments: step, Kafka's bootstrap servers, AMQP port, Redis port, SQS endpoint, name prefix.

import com.rabbitmq.client.ConnectionFactory;
import com.rabbitmq.client.MessageProperties;
import java.net.URI;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.StreamEntryID;
import redis.clients.jedis.params.XReadGroupParams;
import software.amazon.awssdk.services.sqs.SqsClient;

public class Application {
    static final int WAIT_S = 60;
    static boolean isBefore;
    static String bootstrap;
    static String prefix;

    public static void main(String[] arguments) throws Exception {
        isBefore = arguments[0].equals("before");
        bootstrap = arguments[1];
        prefix = arguments[5];
        if (isBefore) {
            kafkaBefore(prefix + "events");
        } else {
            kafkaAfter(prefix + "events");
        }
        amqp(Integer.parseInt(arguments[2]), prefix + "jobs");
        redis(Integer.parseInt(arguments[3]), prefix + "stream");
        sqs(URI.create(arguments[4]), prefix + "inbox.fifo");
        System.out.println("passed");
    }

    static void kafkaBefore(String topic) throws Exception {
        try (var idempotent = producer(Map.of())) {
            idempotent.send(new ProducerRecord<>(topic, "read")).get();
            idempotent.send(new ProducerRecord<>(topic, "unread")).get();
        }
        for (var protocol : List.of("classic", "consumer")) {
            try (var consumer = consumer(topic, protocol, protocol)) {
                var offsets = expect(consumer, "read");
                equal(true, offsets.get(new TopicPartition(topic, 0)).leaderEpoch().get() > 2);
                consumer.commitSync();
            }
        }
        try (var producer = producer(Map.of("transactional.id", "pipeline"));
             var consumer = consumer(topic, "pipeline", "classic")) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, "aborted")).get();
            producer.abortTransaction();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, "committed"));
            producer.sendOffsetsToTransaction(expect(consumer, "read"), consumer.groupMetadata());
            producer.commitTransaction();
        }
        var crashed = producer(Map.of("transactional.id", "crashed", "transaction.timeout.ms", 900_000));
        crashed.initTransactions();
        crashed.beginTransaction();
        crashed.send(new ProducerRecord<>(topic, "left open")).get();
    }

    // A new cluster may issue the source's producer ids again, whose sequences and aborts must not apply.
    static void kafkaAfter(String topic) throws Exception {
        try (var idempotent = producer(Map.of())) {
            idempotent.send(new ProducerRecord<>(topic, "new")).get();
        }
        try (var producer = producer(Map.of("transactional.id", "pipeline"));
             var consumer = consumer(topic, "pipeline", "classic")) {
            producer.initTransactions();
            var offsets = expect(consumer, "unread", "committed", "new");
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, "result"));
            producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
            producer.commitTransaction();
        }
        try (var consumer = consumer(topic, "pipeline", "classic")) {
            expect(consumer, "result");
        }
        for (var protocol : List.of("classic", "consumer")) {
            try (var consumer = consumer(topic, protocol, protocol)) {
                expect(consumer, "unread");
                consumer.commitSync();
            }
            try (var consumer = consumer(topic, protocol, protocol)) {
                expect(consumer, "committed", "new", "result");
                // Stream processors seek with the epoch of a record that they have read.
                var partition = new TopicPartition(topic, 0);
                var first = consumer.offsetsForTimes(Map.of(partition, 0L)).get(partition);
                consumer.seek(partition, new OffsetAndMetadata(first.offset(), first.leaderEpoch(), ""));
                expect(consumer, "read");
            }
        }
    }

    static KafkaProducer<String, String> producer(Map<String, Object> extra) {
        var settings = new HashMap<>(extra);
        settings.put("bootstrap.servers", bootstrap);
        return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    static KafkaConsumer<String, String> consumer(String topic, String group, String protocol) {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", bootstrap,
            "group.id", group,
            "group.protocol", protocol,
            "auto.offset.reset", isBefore ? "earliest" : "none",
            "enable.auto.commit", false,
            "isolation.level", "read_committed",
            "max.poll.records", 1);
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic));
        return consumer;
    }

    // Returns the offsets to commit, with their leader epochs.
    static Map<TopicPartition, OffsetAndMetadata> expect(KafkaConsumer<String, String> consumer, String... expected) {
        var values = new ArrayList<String>();
        var offsets = new HashMap<TopicPartition, OffsetAndMetadata>();
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(WAIT_S);
        while (values.size() < expected.length && System.nanoTime() < deadline) {
            var records = consumer.poll(Duration.ofMillis(100));
            records.forEach(record -> values.add(record.value()));
            offsets.putAll(records.nextOffsets());
        }
        equal(List.of(expected), values);
        return offsets;
    }

    static void amqp(int port, String queue) throws Exception {
        var factory = new ConnectionFactory();
        factory.setHost("127.0.0.1");
        factory.setPort(port);
        try (var connection = factory.newConnection()) {
            var channel = connection.createChannel();
            channel.confirmSelect();
            channel.queueDeclare(queue, true, false, false, Map.of("x-queue-type", "quorum"));
            for (var body : newBodies()) {
                channel.basicPublish("", queue, MessageProperties.PERSISTENT_BASIC, body.getBytes());
            }
            channel.waitForConfirmsOrDie(WAIT_S * 1_000);
            if (isBefore) {
                channel.basicGet(queue, true);
                channel.basicGet(queue, false);
                return;
            }
            var bodies = new LinkedBlockingQueue<String>();
            channel.basicConsume(queue, true, (tag, message) -> bodies.add(new String(message.getBody())), tag -> {});
            for (var body : List.of("held", "unread", "new")) {
                equal(body, bodies.poll(WAIT_S, TimeUnit.SECONDS));
            }
        }
    }

    static void redis(int port, String stream) {
        try (var jedis = new Jedis("127.0.0.1", port, WAIT_S * 1_000)) {
            var ids = new ArrayList<StreamEntryID>();
            for (var body : newBodies()) {
                ids.add(jedis.xadd(stream, StreamEntryID.NEW_ENTRY, Map.of("body", body)));
            }
            var undelivered = StreamEntryID.XREADGROUP_UNDELIVERED_ENTRY;
            if (isBefore) {
                jedis.xgroupCreate(stream, "workers", new StreamEntryID(), false);
                equal(List.of("read", "held"), readTwo(jedis, stream, undelivered));
                jedis.xack(stream, "workers", ids.get(0));
                return;
            }
            equal(List.of("held"), readTwo(jedis, stream, new StreamEntryID()));
            equal(List.of("unread", "new"), readTwo(jedis, stream, undelivered));
        }
    }

    static List<String> readTwo(Jedis jedis, String stream, StreamEntryID after) {
        var streams = jedis.xreadGroup("workers", "ann", new XReadGroupParams().count(2), Map.of(stream, after));
        return streams.get(0).getValue().stream().map(entry -> entry.getFields().get("body")).toList();
    }

    static void sqs(URI endpoint, String queue) {
        try (var sqs = SqsClient.builder().endpointOverride(endpoint).build()) {
            var attributes = Map.of("FifoQueue", "true", "ContentBasedDeduplication", "true");
            var url = sqs.createQueue(r -> r.queueName(queue).attributesWithStrings(attributes)).queueUrl();
            for (var body : newBodies()) {
                sqs.sendMessage(r -> r.queueUrl(url).messageBody(body).messageGroupId("g"));
            }
            for (var body : isBefore ? List.of("read") : List.of("held", "unread", "new")) {
                var message = sqs.receiveMessage(r -> r.queueUrl(url).waitTimeSeconds(20)).messages().get(0);
                equal(body, message.body());
                sqs.deleteMessage(r -> r.queueUrl(url).receiptHandle(message.receiptHandle()));
            }
            if (isBefore) {
                equal(1, sqs.receiveMessage(r -> r.queueUrl(url).visibilityTimeout(3_600)).messages().size());
            }
        }
    }

    static List<String> newBodies() {
        return isBefore ? List.of("read", "held", "unread") : List.of("new");
    }

    static void equal(Object expected, Object found) {
        if (!expected.equals(found)) {
            throw new AssertionError("expected " + expected + ", found " + found);
        }
    }
}
