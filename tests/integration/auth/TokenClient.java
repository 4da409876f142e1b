import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;

/** Publishes numbers and reads each back, until its input has a line. Arguments are KEY=VALUE settings. */
public class TokenClient {
    public static void main(String[] arguments) throws Exception {
        var settings = new HashMap<String, Object>(Map.of("group.id", "java", "auto.offset.reset", "earliest"));
        for (var each : arguments) settings.put(each.split("=", 2)[0], each.split("=", 2)[1]);
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
             var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("java"));
            int sent = 0, read = 0;
            while (System.in.available() == 0 || read < sent) {
                if (System.in.available() == 0) producer.send(new ProducerRecord<>("java", "" + sent++));
                for (var record : consumer.poll(Duration.ofMillis(50))) {
                    if (!record.value().equals("" + read++)) throw new AssertionError(record);
                    if (read == 1) System.out.println("running");
                }
                Thread.sleep(20);
            }
            producer.metrics().forEach((name, metric) -> {
                if (name.name().equals("successful-reauthentication-total")) System.out.println(metric.metricValue());
            });
        }
    }
}
