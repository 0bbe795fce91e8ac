// Sends each line "partition value" of standard input to a topic, and prints "offset partition value" for each
// acknowledgement. The arguments are a file of properties and the topic.

import java.io.BufferedReader;
import java.io.FileReader;
import java.io.InputStreamReader;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

public final class LineProducer {
    public static void main(String[] arguments) throws Exception {
        Properties properties = new Properties();
        try (FileReader reader = new FileReader(arguments[0])) {
            properties.load(reader);
        }
        properties.putIfAbsent("request.timeout.ms", "4000");
        var producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer());
        producer.partitionsFor(arguments[1]);
        System.out.println("ready");
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> {
            String[] parts = line.split(" ", 2);
            producer.send(new ProducerRecord<>(arguments[1], Integer.valueOf(parts[0]), null, parts[1]),
                    (stored, error) -> System.out.println(error == null ? stored.offset() + " " + line : error));
        });
    }
}
