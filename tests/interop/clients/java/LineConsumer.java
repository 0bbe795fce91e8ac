import java.io.FileReader;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Prints values until SIGTERM. Its arguments are a file of properties, the name of the topic and group, and a
 * mode: a classic assignor, or "" or "pattern" for the new protocol. With a fourth, "may-lose", it
 * outlives the loss of its membership.
 */
public class LineConsumer {
    static volatile boolean stopping;

    public static void main(String[] arguments) throws Exception {
        String name = arguments[1], mode = arguments[2];
        var settings = new Properties();
        settings.load(new FileReader(arguments[0]));
        settings.put("group.id", name);
        settings.put("auto.offset.reset", "earliest");
        if (mode.endsWith("Assignor")) {
            settings.put("partition.assignment.strategy", "org.apache.kafka.clients.consumer." + mode);
            settings.put("heartbeat.interval.ms", "200");
        } else {
            settings.put("group.protocol", "consumer");
        }
        var closed = new CompletableFuture<Void>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            stopping = true;
            closed.join();
        }));
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            // A cooperative member reads on after its automatic commit, so it must commit when it revokes.
            var commit = new ConsumerRebalanceListener() {
                public void onPartitionsAssigned(Collection<TopicPartition> partitions) {}

                public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                    consumer.commitSync();
                }

                public void onPartitionsLost(Collection<TopicPartition> partitions) {
                    if (!List.of(arguments).contains("may-lose")) {
                        onPartitionsRevoked(partitions);
                    }
                }
            };
            if (mode.equals("pattern")) {
                consumer.subscribe(new SubscriptionPattern(name + ".*"), commit);
            } else {
                consumer.subscribe(List.of(name), commit);
            }
            while (!stopping) {
                consumer.poll(Duration.ofMillis(100)).forEach(record -> System.out.println(record.value()));
            }
        } finally {
            closed.complete(null);
        }
    }
}
