import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Commits a transaction for each line "TRANSACTIONAL_ID SIZE_BYTES" of standard input, and then prints "committed".
 * Arguments: the topic, the number of partitions to write to, and producer settings as KEY=VALUE.
 */
public class Transactions {
    public static void main(String[] arguments) throws Exception {
        String topic = arguments[0];
        int partitions = Integer.parseInt(arguments[1]);
        var settings = new HashMap<String, Object>();
        for (int n = 2; n < arguments.length; n++) {
            String[] setting = arguments[n].split("=", 2);
            settings.put(setting[0], setting[1]);
        }
        var producers = new HashMap<String, KafkaProducer<byte[], byte[]>>();
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            var producer = producers.computeIfAbsent(words[0], id -> start(id, settings));
            byte[] body = new byte[Integer.parseInt(words[1])];
            producer.beginTransaction();
            for (int partition = 0; partition < partitions; partition++) {
                producer.send(new ProducerRecord<>(topic, partition, null, body));
            }
            producer.commitTransaction();
            System.out.println("committed");
        }
        producers.values().forEach(KafkaProducer::close);
    }

    private static KafkaProducer<byte[], byte[]> start(String id, Map<String, Object> shared) {
        var settings = new HashMap<>(shared);
        settings.put("transactional.id", id);
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        producer.initTransactions();
        return producer;
    }
}
