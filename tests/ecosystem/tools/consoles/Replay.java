import static org.apache.kafka.clients.admin.AlterConfigOp.OpType.DELETE;
import static org.apache.kafka.clients.admin.AlterConfigOp.OpType.SET;

import java.io.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.Function;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.quota.*;
import org.apache.kafka.common.resource.*;
import org.apache.kafka.common.serialization.*;

/**
 * Makes the calls of kafka-ui (its class ReactiveAdminClient) and AKHQ (AbstractKafkaWrapper and its repositories), with
 * their options. The arguments are a settings file, and a file for the answers: "question: answer" on each line.
 */
@SuppressWarnings("deprecation")
public class Replay {
    static final String TOPIC = "orders", GROUP = "billing";
    static final TopicPartition FIRST = new TopicPartition(TOPIC, 0), SECOND = new TopicPartition(TOPIC, 1);
    static final List<TopicPartition> BOTH = List.of(FIRST, SECOND);
    static final ConfigResource OF_TOPIC = new ConfigResource(ConfigResource.Type.TOPIC, TOPIC);
    static final long NOW = System.currentTimeMillis();
    static final Properties login = new Properties();
    static PrintStream answers;
    static Admin admin;
    static int node;

    public static void main(String[] arguments) throws Exception {
        login.load(new FileReader(arguments[0]));
        answers = new PrintStream(arguments[1]);
        admin = Admin.create(login);
        node = admin.describeCluster().controller().get().id();
        cluster();
        topics();
        records();
        groups();
        settings();
        quotas();
        rules();
        changes();
        admin.close();
    }

    static void cluster() throws Exception {
        var cluster = admin.describeCluster(new DescribeClusterOptions().includeAuthorizedOperations(true));
        say("nodes", each(cluster.nodes().get(), it -> it.id() == node));
        say("may edit rules", cluster.authorizedOperations().get().contains(AclOperation.ALTER));
        var features = admin.describeFeatures().featureMetadata().get().finalizedFeatures();
        say("version 4.0 or newer", features.get("metadata.version").maxVersionLevel() >= 25);
        var quorum = admin.describeMetadataQuorum().quorumInfo().get();
        say("voters", each(quorum.voters(), it -> it.replicaId() == quorum.leaderId()));
    }

    static void topics() throws Exception {
        var topic = new NewTopic(TOPIC, Optional.of(2), Optional.empty()).configs(Map.of("retention.ms", "86400000"));
        admin.createTopics(List.of(topic)).all().get();
        until(() -> topicNames().contains(TOPIC));
        outcome("create twice", admin.createTopics(List.of(topic)).all());
        outcome("too many copies", admin.createTopics(List.of(new NewTopic("wide", 1, (short) 3))).all());
        outcome("unknown topic", admin.describeTopics(List.of("missing")).allTopicNames());
        say("partitions", each(partitions(), it -> List.of(it.partition(), it.leader().id() == node, it.isr().size())));
    }

    static void records() throws Exception {
        try (var producer = new KafkaProducer<>(login, new StringSerializer(), new StringSerializer())) {
            for (int n = 0; n < 5; n++) {
                producer.send(new ProducerRecord<>(TOPIC, 0, NOW + n, "k" + n, n < 4 ? "v" + n : null)).get();
            }
        }
        say("earliest", offsets(OffsetSpec.earliest()));
        say("latest", offsets(OffsetSpec.latest()));
        say("by time", offsets(OffsetSpec.forTimestamp(NOW + 2)));
        var producers = admin.describeProducers(BOTH).all().get();
        say("producers", each(producers.get(FIRST).activeProducers(), ProducerState::lastSequence));
        say("sizes", each(logDirs().values(), dir -> each(BOTH, it -> it + " " + (dir.replicaInfos().get(it).size() > 0))));
        try (var consumer = consumer(Map.of("isolation.level", "read_committed"))) {
            say("range", consumer.beginningOffsets(BOTH).get(FIRST) + " to " + consumer.endOffsets(BOTH).get(FIRST));
            consumer.assign(BOTH);
            consumer.seek(FIRST, consumer.offsetsForTimes(Map.of(FIRST, NOW + 3)).get(FIRST).offset());
            say("browsed", poll(consumer, 2));
        }
    }

    static void groups() throws Exception {
        try (var consumer = consumer(Map.of("group.id", GROUP, "client.id", "member"))) {
            consumer.subscribe(List.of(TOPIC));
            poll(consumer, 5);
            consumer.commitSync(Map.of(FIRST, new OffsetAndMetadata(5)));
            say("groups", each(admin.listConsumerGroups().all().get(), it -> it.groupId() + " " + it.state()));
            say("live group", group(GROUP));
            outcome("reset a live group", admin.alterConsumerGroupOffsets(GROUP, Map.of(FIRST, new OffsetAndMetadata(1))).all());
            outcome("delete offsets of a live group", admin.deleteConsumerGroupOffsets(GROUP, Set.of(FIRST)).all());
            outcome("delete a live group", admin.deleteConsumerGroups(List.of(GROUP)).all());
        }
        say("empty group", group(GROUP));
        say("unknown group", group("missing"));
        admin.alterConsumerGroupOffsets(GROUP, Map.of(FIRST, new OffsetAndMetadata(1))).all().get();
        say("reset by kafka-ui", committed(BOTH));
        try (var consumer = consumer(Map.of("group.id", GROUP))) {
            consumer.commitSync(Map.of(FIRST, new OffsetAndMetadata(2), SECOND, new OffsetAndMetadata(0)));
        }
        say("reset by AKHQ", committed(null));
        admin.deleteConsumerGroupOffsets(GROUP, Set.of(FIRST)).all().get();
        say("offsets deleted", committed(null));
        outcome("delete group", admin.deleteConsumerGroups(List.of(GROUP)).all());
        outcome("delete unknown group", admin.deleteConsumerGroups(List.of("missing")).all());
        var topics = admin.describeTopics(topicNames()).allTopicNames().get();
        say("topics", each(topics.values(), it -> it.name() + " " + it.isInternal()));
        say("internal policy", config(new ConfigResource(OF_TOPIC.type(), "__consumer_offsets")).get("cleanup.policy").value());
    }

    static void settings() throws Exception {
        var retention = config(OF_TOPIC).get("retention.ms");
        say("own setting", entry(retention));
        say("default setting", entry(config(OF_TOPIC).get("cleanup.policy")));
        // kafka-ui deletes a setting by sending it back with its value.
        var edits = List.of(new AlterConfigOp(retention, DELETE), set("segment.ms", "7200000"));
        admin.incrementalAlterConfigs(Map.of(OF_TOPIC, edits)).all().get();
        until(() -> config(OF_TOPIC).get("segment.ms").value().equals("7200000"));
        say("edited by kafka-ui", each(dynamic(OF_TOPIC), Replay::entry));
        replace("topic edited by AKHQ", OF_TOPIC, "max.message.bytes", "500000");
        outcome("bad value", admin.incrementalAlterConfigs(Map.of(OF_TOPIC, List.of(set("segment.ms", "soon")))).all());

        // kafka-ui copies a topic with all the settings that it was told, and fails on one without a value.
        var all = config(OF_TOPIC).entries().stream().collect(Collectors.toMap(ConfigEntry::name, ConfigEntry::value));
        outcome("copy topic", admin.createTopics(List.of(new NewTopic("copy", 2, (short) 1).configs(all))).all());

        var broker = new ConfigResource(ConfigResource.Type.BROKER, String.valueOf(node));
        say("topics can be deleted", entry(config(broker).get("delete.topic.enable")));
        admin.incrementalAlterConfigs(Map.of(broker, List.of(set("log.retention.ms", "90000000")))).all().get();
        until(() -> "90000000".equals(config(broker).get("log.retention.ms").value()));
        say("broker edited by kafka-ui", entry(config(broker).get("log.retention.ms")));
        outcome("fixed setting", admin.incrementalAlterConfigs(Map.of(broker, List.of(set("delete.topic.enable", "false")))).all());
        replace("broker edited by AKHQ", broker, "message.max.bytes", "2000000");
    }

    /** AKHQ replaces all settings by those that were dynamic and the new one. */
    static void replace(String question, ConfigResource resource, String name, String value) throws Exception {
        var entries = new ArrayList<>(dynamic(resource));
        entries.add(new ConfigEntry(name, value));
        admin.alterConfigs(Map.of(resource, new Config(entries))).all().get();
        until(() -> config(resource).get(name).value().equals(value));
        say(question, each(dynamic(resource), Replay::entry));
    }

    static void quotas() throws Exception {
        var entity = new ClientQuotaEntity(Map.of("user", "ann"));
        var limit = new ClientQuotaAlteration.Op("producer_byte_rate", 1e6);
        admin.alterClientQuotas(List.of(new ClientQuotaAlteration(entity, List.of(limit)))).all().get();
        until(() -> !admin.describeClientQuotas(ClientQuotaFilter.all()).entities().get().isEmpty());
        say("quotas", admin.describeClientQuotas(ClientQuotaFilter.all()).entities().get());
    }

    static void rules() throws Exception {
        if (!outcome("rules are on", admin.describeAcls(AclBindingFilter.ANY).values())) {
            return;
        }
        var pattern = new ResourcePattern(ResourceType.TOPIC, TOPIC, PatternType.LITERAL);
        var rule = new AclBinding(pattern, new AccessControlEntry("User:ann", "*", AclOperation.READ, AclPermissionType.ALLOW));
        admin.createAcls(List.of(rule)).all().get();
        var filter = new AclBindingFilter(pattern.toFilter(), AccessControlEntryFilter.ANY);
        say("rules of the topic", each(admin.describeAcls(filter).values().get(), it -> it.entry().principal()));
        say("rules deleted", admin.deleteAcls(List.of(rule.toFilter())).all().get().size());
    }

    static void changes() throws Exception {
        var here = Optional.of(new NewPartitionReassignment(List.of(node)));
        var further = Optional.of(new NewPartitionReassignment(List.of(node, node + 1)));
        outcome("same copies", admin.alterPartitionReassignments(Map.of(FIRST, here)).all());
        outcome("copy on an unknown node", admin.alterPartitionReassignments(Map.of(FIRST, further)).all());
        var replica = new TopicPartitionReplica(TOPIC, 0, node);
        var directory = logDirs().keySet().iterator().next();
        outcome("same directory", admin.alterReplicaLogDirs(Map.of(replica, directory)).all());
        outcome("unknown directory", admin.alterReplicaLogDirs(Map.of(replica, directory + "-2")).all());
        admin.deleteRecords(Map.of(FIRST, RecordsToDelete.beforeOffset(5), SECOND, RecordsToDelete.beforeOffset(0))).all().get();
        say("emptied", offsets(OffsetSpec.earliest()));
        admin.createPartitions(Map.of(TOPIC, NewPartitions.increaseTo(3))).all().get();
        until(() -> partitions().size() == 3);
        outcome("fewer partitions", admin.createPartitions(Map.of(TOPIC, NewPartitions.increaseTo(1))).all());
        outcome("delete topic", admin.deleteTopics(List.of(TOPIC)).all());
        until(() -> !topicNames().contains(TOPIC));
    }

    static Set<String> topicNames() throws Exception {
        return admin.listTopics(new ListTopicsOptions().listInternal(true)).names().get();
    }

    static List<TopicPartitionInfo> partitions() throws Exception {
        return admin.describeTopics(List.of(TOPIC)).allTopicNames().get().get(TOPIC).partitions();
    }

    static Map<String, LogDirDescription> logDirs() throws Exception {
        return admin.describeLogDirs(List.of(node)).allDescriptions().get().get(node);
    }

    static List<Long> offsets(OffsetSpec spec) throws Exception {
        var found = admin.listOffsets(Map.of(FIRST, spec, SECOND, spec)).all().get();
        return List.of(found.get(FIRST).offset(), found.get(SECOND).offset());
    }

    static List<?> group(String id) throws Exception {
        var group = admin.describeConsumerGroups(List.of(id)).all().get().get(id);
        var members = each(group.members(), it -> it.clientId() + it.host() + each(it.assignment().topicPartitions(), p -> p));
        return List.of(group.state(), group.partitionAssignor(), group.isSimpleConsumerGroup(), members);
    }

    static List<String> committed(List<TopicPartition> partitions) throws Exception {
        var spec = new ListConsumerGroupOffsetsSpec().topicPartitions(partitions);
        return each(admin.listConsumerGroupOffsets(Map.of(GROUP, spec)).all().get().get(GROUP).entrySet(), it -> it);
    }

    static Config config(ConfigResource resource) throws Exception {
        var options = new DescribeConfigsOptions().includeSynonyms(true).includeDocumentation(true);
        return admin.describeConfigs(List.of(resource), options).all().get().get(resource);
    }

    /** Leaves out min.insync.replicas, which a new Kafka cluster sets for itself and then refuses for a single broker. */
    static List<ConfigEntry> dynamic(ConfigResource resource) throws Exception {
        return config(resource).entries().stream()
            .filter(it -> it.source().name().startsWith("DYNAMIC_") && !it.name().equals("min.insync.replicas"))
            .toList();
    }

    static List<?> entry(ConfigEntry it) {
        return List.of(it.name(), it.value(), it.source(), it.type(), it.isReadOnly(), it.documentation() != null);
    }

    static AlterConfigOp set(String name, String value) {
        return new AlterConfigOp(new ConfigEntry(name, value), SET);
    }

    static KafkaConsumer<String, String> consumer(Map<String, String> more) {
        var settings = new Properties();
        settings.putAll(login);
        settings.putAll(Map.of("enable.auto.commit", "false", "auto.offset.reset", "earliest"));
        settings.putAll(more);
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }

    static List<String> poll(KafkaConsumer<String, String> consumer, int count) {
        var seen = new ArrayList<String>();
        while (seen.size() < count) {
            consumer.poll(Duration.ofMillis(200)).forEach(it -> seen.add(it.key() + "=" + it.value()));
        }
        return seen;
    }

    static <T> List<String> each(Collection<T> items, Function<T, Object> shown) {
        return items.stream().map(shown).map(String::valueOf).sorted().toList();
    }

    /** Kafka shows a change a moment after it has confirmed it. */
    static void until(Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            Thread.sleep(100);
        }
    }

    static boolean outcome(String question, KafkaFuture<?> call) throws InterruptedException {
        try {
            call.get();
            say(question, "done");
            return true;
        } catch (ExecutionException refusal) {
            say(question, refusal.getCause().getClass().getSimpleName());
            return false;
        }
    }

    static void say(String question, Object answer) {
        answers.println(question + ": " + answer);
    }
}
