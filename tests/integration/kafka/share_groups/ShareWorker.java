import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Handles each record as its value says, the first time, and prints it with its delivery count once it is settled. */
public class ShareWorker {
    public static void main(String[] arguments) {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", arguments[0], "group.id", arguments[1], "share.acknowledgement.mode", "explicit");
        var renewed = new java.util.HashSet<String>();
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(arguments[2].split(",")));
            for (int left = Integer.parseInt(arguments[3]); left > 0;) {
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    var type = AcknowledgeType.valueOf(record.value().split(" ")[0]);
                    int count = record.deliveryCount().get();
                    if (count > 1 || (type == AcknowledgeType.RENEW && !renewed.add(record.value()))) {
                        type = AcknowledgeType.ACCEPT;
                    }
                    consumer.acknowledge(record, type);
                    if (type == AcknowledgeType.ACCEPT || type == AcknowledgeType.REJECT) {
                        System.out.println(record.value() + " " + count);
                        left--;
                    }
                }
                consumer.commitSync().values().forEach(error -> error.ifPresent(each -> { throw each; }));
            }
        }
    }
}
