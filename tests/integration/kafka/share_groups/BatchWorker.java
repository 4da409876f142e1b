import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Releases each poll that has the record "bad". Prints the records of the other polls until it has enough. */
public class BatchWorker {
    public static void main(String[] arguments) {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", arguments[0], "group.id", arguments[1], "share.acknowledgement.mode", "explicit");
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(arguments[1]));
            for (int left = Integer.parseInt(arguments[2]); left > 0;) {
                var records = consumer.poll(Duration.ofMillis(200));
                boolean fails = false;
                for (var record : records) {
                    fails |= record.value().equals("bad");
                }
                for (var record : records) {
                    consumer.acknowledge(record, fails ? AcknowledgeType.RELEASE : AcknowledgeType.ACCEPT);
                    if (!fails) {
                        System.out.println(record.value());
                        left--;
                    }
                }
                consumer.commitSync().values().forEach(error -> error.ifPresent(each -> { throw each; }));
            }
        }
    }
}
