import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.FileReader;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;

/** Makes share groups give up records, and prints "SUBJECT\tFACT" for each dead letter and refusal. */
public class DeadLetters {
    static final String DLQ = "errors.deadletterqueue.";
    static final Duration POLL = Duration.ofMillis(200);
    static final long STARTED = System.currentTimeMillis();
    static final Properties LOGIN = new Properties();
    static Admin admin;

    public static void main(String[] arguments) throws Exception {
        LOGIN.load(new FileReader("client.properties"));
        admin = Admin.create(LOGIN);
        set(new ConfigResource(ConfigResource.Type.BROKER, ""), DLQ + "auto.create.topics.enable", "true");
        for (boolean copy : new boolean[] {false, true}) {
            for (String way : List.of("reject", "release", "expire", "close", "late")) {
                String name = way + (copy ? "-copy" : "");
                create("dlq." + name, 2, Map.of(DLQ + "group.enable", "true"));
                run(name, way, copy, "job");
            }
        }
        run("created", "reject", true, "job");
        new TreeMap<>(own(topic("dlq.created"))).forEach((key, value) -> say("created", key + "=" + value));
        create("dlq.large", 2, Map.of(DLQ + "group.enable", "true", "max.message.bytes", "1000"));
        run("large", "reject", true, "x".repeat(5000));
        create("dlq.tombstone", 2, Map.of(DLQ + "group.enable", "true"));
        run("tombstone", "reject", true, null);
        renewal();
        refusals();
        say("version", admin.describeFeatures().featureMetadata().get().finalizedFeatures().get("share.version").maxVersionLevel());
        admin.close();
    }

    static void run(String name, String way, boolean copy, String value) throws Exception {
        prepare(name, value);
        set(group(name), DLQ + "topic.name", "dlq." + name);
        set(group(name), DLQ + "copy.record.enable", "" + copy);
        if (way.equals("expire")) set(group(name), "share.record.lock.duration.ms", "5000");
        try (var consumer = member(name)) {
            if (!way.equals("reject")) finish(name, consumer, next(consumer), AcknowledgeType.RELEASE);
            var last = next(consumer);
            switch (way) {
                case "reject", "late" -> finish(name, consumer, last, AcknowledgeType.REJECT);
                case "release" -> finish(name, consumer, last, AcknowledgeType.RELEASE);
                case "close" -> consumer.close();
                default -> {} // The lock expires.
            }
            letters(name);
        }
    }

    static void finish(String name, ShareConsumer<String, String> consumer, ConsumerRecord<String, String> record, AcknowledgeType type) {
        consumer.acknowledge(record, type);
        consumer.commitSync().values().forEach(error -> error.ifPresent(cause -> say(name, cause)));
    }

    /** The job is at offset 1 of partition 3, so that the letter's numbers and partition tell something. */
    static void prepare(String name, String value) throws Exception {
        create(name, 4, Map.of());
        try (var producer = new KafkaProducer<>(LOGIN, new StringSerializer(), new StringSerializer())) {
            var record = new ProducerRecord<>(name, 3, STARTED - 60_000, "key", value);
            record.headers().add("own", new byte[] {'1'});
            producer.send(record).get();
            producer.send(record).get();
        }
        admin.deleteRecords(Map.of(new TopicPartition(name, 3), RecordsToDelete.beforeOffset(1))).all().get();
        set(group(name), "share.auto.offset.reset", "earliest");
        set(group(name), "share.delivery.count.limit", "2");
    }

    static void letters(String name) throws Exception {
        String group = "readers-" + name;
        set(group(group), "share.auto.offset.reset", "earliest");
        try (var reader = member(group)) {
            reader.subscribe(List.of("dlq." + name));
            for (var letter : poll(reader)) {
                say(name, "partition=" + letter.partition() + " key=" + letter.key() + " value=" + letter.value());
                say(name, letter.timestampType() + (letter.timestamp() >= STARTED ? " of the letter" : " of the job"));
                letter.headers().forEach(header -> say(name, header.key() + "=" + new String(header.value(), UTF_8)));
            }
        }
    }

    static void renewal() throws Exception {
        prepare("renewal", "job");
        set(group("renewal"), "share.renew.acknowledge.enable", "false");
        try (var consumer = member("renewal")) {
            finish("renewal", consumer, next(consumer), AcknowledgeType.RENEW);
        }
    }

    static void refusals() throws Exception {
        for (String name : List.of("__internal", "dlq.missing", "")) {
            say("settings", name + ": " + failure(() -> set(group("g"), DLQ + "topic.name", name)));
        }
        say("settings", failure(() -> set(group("g"), "share.assignment.interval.ms", "15001")));
        say("settings", failure(() -> set(group("g"), DLQ + "copy.record.enable", "maybe")).split(":")[0]);
        say("settings", failure(() -> set(topic("reject"), DLQ + "group.enable", "maybe")).split(":")[0]);
        say("refusals", failure(() -> create("reject", 1, Map.of())));
        say("refusals", failure(() -> admin.createPartitions(Map.of("reject", NewPartitions.increaseTo(2))).all().get()));
        say("refusals", failure(() -> set(topic("missing"), "retention.ms", "1")));
        for (String name : List.of("missing", "reject")) {
            say("refusals", failure(() -> admin.describeConsumerGroups(List.of(name)).all().get()));
            say("refusals", failure(() -> admin.describeClassicGroups(List.of(name)).all().get()));
            say("refusals", failure(() -> admin.describeStreamsGroups(List.of(name)).all().get()));
        }
        say("refusals", failure(() -> admin.describeShareGroups(List.of("missing")).all().get()));
    }

    static String failure(Callable<?> call) throws Exception {
        try {
            call.call();
            return "accepted";
        } catch (ExecutionException error) {
            return error.getCause().toString();
        }
    }

    static ShareConsumer<String, String> member(String name) {
        Properties settings = new Properties();
        settings.putAll(LOGIN);
        settings.putAll(Map.of("group.id", name, "share.acknowledgement.mode", "explicit", "fetch.max.wait.ms", "100"));
        var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(name));
        return consumer;
    }

    static ConsumerRecord<String, String> next(ShareConsumer<String, String> consumer) {
        return poll(consumer).iterator().next();
    }

    static ConsumerRecords<String, String> poll(ShareConsumer<String, String> consumer) {
        long deadline = System.currentTimeMillis() + 30_000;
        var records = consumer.poll(POLL);
        while (records.isEmpty() && System.currentTimeMillis() < deadline) records = consumer.poll(POLL);
        return records;
    }

    static Void create(String name, int partitions, Map<String, String> settings) throws Exception {
        return admin.createTopics(List.of(new NewTopic(name, partitions, (short) 1).configs(settings))).all().get();
    }

    /** Kafka answers before its broker has the value, so this waits until the value is described. */
    static Void set(ConfigResource resource, String name, String value) throws Exception {
        var change = new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(resource, List.of(change))).all().get();
        while (!value.equals(own(resource).getOrDefault(name, ""))) Thread.sleep(20);
        return null;
    }

    static Map<String, String> own(ConfigResource resource) throws Exception {
        Map<String, String> found = new HashMap<>();
        for (var entry : admin.describeConfigs(List.of(resource)).all().get().get(resource).entries()) {
            String source = entry.source().name();
            if (source.startsWith("DYNAMIC") && source.contains(resource.type().name())) found.put(entry.name(), entry.value());
        }
        return found;
    }

    static ConfigResource group(String name) {
        return new ConfigResource(ConfigResource.Type.GROUP, name);
    }

    static ConfigResource topic(String name) {
        return new ConfigResource(ConfigResource.Type.TOPIC, name);
    }

    static void say(String subject, Object fact) {
        System.out.println(subject + "\t" + fact);
    }
}
