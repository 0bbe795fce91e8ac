import java.io.FileReader;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Prints each value with its delivery count, and acknowledges it as the value says. It renews only once. */
public class Sharing {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.load(new FileReader("share.properties"));
        settings.put("share.acknowledgement.mode", "explicit");
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(settings.getProperty("group.id")));
            int left = Integer.parseInt(settings.getProperty("deliveries")), renewals = 0;
            while (left > 0) {
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    System.out.println(record.value() + record.deliveryCount().get());
                    var type = AcknowledgeType.valueOf(record.value());
                    consumer.acknowledge(record, type == AcknowledgeType.RENEW && renewals++ > 0 ? AcknowledgeType.ACCEPT : type);
                    left--;
                }
                consumer.commitSync().values().forEach(error -> error.ifPresent(System.out::println));
            }
        }
    }
}
