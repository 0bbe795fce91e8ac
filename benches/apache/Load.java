// Producers and consumers of the Java client for benches/harness/java.py. Each line of input gets one of output.
import java.io.BufferedReader;
import java.io.FileReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.Properties;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.Callback;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

public class Load {
    /** Does so much work, and returns the number of records. */
    interface Turn {
        long run(double amount) throws Exception;
    }

    record Client(Turn turn, AutoCloseable connection) {}

    public static void main(String[] arguments) throws Exception {
        var clients = new HashMap<String, Client>();
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split("\t");
            String topic = words[1];
            long records = 0;
            switch (words[0]) {
                case "run" -> records = clients.get(topic).turn().run(Double.parseDouble(words[2]));
                case "close" -> clients.remove(topic).connection().close();
                default -> {
                    var settings = new Properties();
                    try (var file = new FileReader(words[2])) {
                        settings.load(file);
                    }
                    int partitions = Integer.parseInt(words[3]);
                    clients.put(topic, words[0].equals("producer")
                        ? producer(settings, topic, partitions, new byte[Integer.parseInt(words[4])])
                        : consumer(settings, topic, partitions));
                }
            }
            System.out.println(records);
        }
    }

    /** A turn writes for so many seconds, at least once to each partition, and awaits every answer. */
    static Client producer(Properties settings, String topic, int partitions, byte[] value) {
        settings.put("buffer.memory", 2 << 20); // A longer queue would outlast the turn.
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        var failure = new AtomicReference<Exception>();
        Callback answered = (metadata, error) -> {
            if (error != null) failure.set(error);
        };
        return new Client(seconds -> {
            long sent = 0, end = System.nanoTime() + (long) (seconds * 1e9);
            do {
                for (int partition = 0; partition < partitions; partition++, sent++) {
                    producer.send(new ProducerRecord<>(topic, partition, null, value), answered);
                }
            } while (System.nanoTime() < end);
            producer.flush();
            if (failure.get() != null) throw failure.get();
            return sent;
        }, producer);
    }

    /** A turn reads so many records from the beginning. */
    static Client consumer(Properties settings, String topic, int partitions) {
        settings.put("fetch.max.wait.ms", 10); // A fetch at the end must not hold up the next turn.
        var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        var all = new ArrayList<TopicPartition>();
        for (int partition = 0; partition < partitions; partition++) all.add(new TopicPartition(topic, partition));
        consumer.assign(all);
        return new Client(count -> {
            for (var partition : all) consumer.seek(partition, 0);
            long read = 0;
            while (read < count) {
                int more = consumer.poll(Duration.ofSeconds(30)).count();
                if (more == 0) throw new IllegalStateException(topic + ": no more records came");
                read += more;
            }
            return read;
        }, consumer);
    }
}
