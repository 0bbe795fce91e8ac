// The live load of benches/harness/live.py. Each line of input gets one of output. All settings are the client's defaults.
import java.io.BufferedReader;
import java.io.FileReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Properties;
import java.util.SplittableRandom;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import org.apache.kafka.clients.consumer.CloseOptions;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.Callback;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

public class Live {
    static final long PATIENCE_NS = 60_000_000_000L;

    final List<KafkaProducer<byte[], byte[]>> producers = new ArrayList<>();
    final List<KafkaConsumer<byte[], byte[]>> consumers = new ArrayList<>();
    final SplittableRandom chance = new SplittableRandom(1);
    final String topic;
    final byte[] filling;
    final int rate;
    volatile long expected;
    volatile Exception failure;
    final Callback answered = (metadata, error) -> {
        if (error != null) failure = error;
    };

    public static void main(String[] arguments) throws Exception {
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1); // A reader that still waits would keep the program alive.
        });
        var loads = new HashMap<String, Live>();
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split("\t");
            String answer = "0";
            switch (words[0]) {
                case "run" -> answer = loads.get(words[1]).turn(Double.parseDouble(words[2]));
                case "close" -> loads.remove(words[1]).close();
                default -> loads.put(words[1], new Live(words));
            }
            System.out.println(answer);
        }
    }

    /** The words are: open, topic, file of settings, bytes of a record, partitions, rate, producers, consumers. */
    Live(String[] words) throws Exception {
        var settings = new Properties();
        try (var file = new FileReader(words[2])) {
            settings.load(file);
        }
        topic = words[1];
        filling = new byte[Integer.parseInt(words[3])];
        chance.nextBytes(filling);
        rate = Integer.parseInt(words[5]);
        var all = IntStream.range(0, Integer.parseInt(words[4])).mapToObj(index -> new TopicPartition(topic, index)).toList();
        while (producers.size() < Integer.parseInt(words[6])) {
            var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
            // No turn pays for a partition's first write.
            for (var each : all) producer.send(new ProducerRecord<>(topic, each.partition(), null, new byte[1]), answered);
            producer.flush();
            producers.add(producer);
        }
        while (consumers.size() < Integer.parseInt(words[7])) {
            var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
            consumer.assign(all);
            for (var each : all) consumer.seek(each, producers.size());
            consumers.add(consumer);
        }
    }

    /** Returns the number of records, and the p50 and p99 of their delays in microseconds. */
    String turn(double seconds) throws Exception {
        expected = Long.MAX_VALUE;
        var readers = consumers.stream()
            .map(each -> CompletableFuture.supplyAsync(() -> read(each), task -> new Thread(task).start()))
            .toList();
        long sent = 0, began = System.nanoTime();
        for (; ; sent++) {
            long due = rate == 0 ? System.nanoTime() : began + sent * 1_000_000_000L / rate;
            if (due - began >= seconds * 1e9) break;
            LockSupport.parkNanos(due - System.nanoTime());
            byte[] key = Integer.toString(chance.nextInt()).getBytes();
            byte[] value = ByteBuffer.wrap(filling.clone()).putLong(due).array();
            producers.get((int) (sent % producers.size())).send(new ProducerRecord<>(topic, key, value), answered);
        }
        expected = sent;
        producers.forEach(KafkaProducer::flush);
        if (failure != null) throw failure;
        long[] delays = readers.stream().flatMapToLong(CompletableFuture::join).sorted().toArray();
        return sent + " " + delays[delays.length / 2] / 1000 + " " + delays[(int) (delays.length * 0.99)] / 1000;
    }

    /** A consumer polls only during a turn, so that it costs nothing while another broker is measured. */
    LongStream read(KafkaConsumer<byte[], byte[]> consumer) {
        var delays = LongStream.builder();
        for (long count = 0, last = System.nanoTime(); count < expected; ) {
            if (System.nanoTime() - last > PATIENCE_NS) throw new IllegalStateException(topic + ": no more records came");
            for (var record : consumer.poll(Duration.ofMillis(50))) {
                last = System.nanoTime();
                delays.add(last - ByteBuffer.wrap(record.value()).getLong());
                count++;
            }
        }
        return delays.build();
    }

    void close() {
        producers.forEach(KafkaProducer::close);
        for (var consumer : consumers) consumer.close(CloseOptions.timeout(Duration.ZERO));
    }
}
