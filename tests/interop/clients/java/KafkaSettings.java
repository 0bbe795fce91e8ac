import java.util.Set;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.coordinator.group.GroupConfig;
import org.apache.kafka.server.config.DynamicBrokerConfig;
import org.apache.kafka.storage.internals.log.LogConfig;

/** Prints a line for each setting in Kafka's jars: resource, name, type, default, internal, dynamic. */
public class KafkaSettings {
    public static void main(String[] arguments) {
        LogConfig.configKeys().values().forEach(key -> print("topic", key, true));
        GroupConfig.CONFIG_DEF.configKeys().values().forEach(key -> print("group", key, true));
        Set<String> dynamic = DynamicBrokerConfig.ALL_DYNAMIC_CONFIGS;
        KafkaConfig.configDef().configKeys().values().forEach(key -> print("broker", key, dynamic.contains(key.name)));
    }

    static void print(String resource, ConfigDef.ConfigKey key, boolean dynamic) {
        String value = key.hasDefault() ? ConfigDef.convertToString(key.defaultValue, key.type) : null;
        System.out.printf("%s\t%s\t%s\t%s\t%s\t%s%n", resource, key.name, key.type, value, key.internalConfig, dynamic);
    }
}
