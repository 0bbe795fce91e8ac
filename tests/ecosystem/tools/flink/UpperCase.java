import java.io.FileReader;
import java.util.Properties;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.GlobalConfiguration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Copies a topic in capitals. It reads config.yaml and the connector's settings from its directory. With the name of a
 * TransactionNamingStrategy as its argument, it writes exactly once.
 */
public class UpperCase {
    public static void main(String[] arguments) throws Exception {
        var source = KafkaSource.<String>builder()
            .setProperties(settings("source.properties"))
            .setTopics("clicks")
            .setValueOnlyDeserializer(new SimpleStringSchema());
        var records = KafkaRecordSerializationSchema.<String>builder()
            .setTopic("results")
            .setValueSerializationSchema(new SimpleStringSchema());
        var sink = KafkaSink.<String>builder()
            .setKafkaProducerConfig(settings("sink.properties"))
            .setRecordSerializer(records.build())
            .setDeliveryGuarantee(DeliveryGuarantee.AT_LEAST_ONCE);
        if (arguments.length > 0) {
            sink.setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix("flink")
                .setTransactionNamingStrategy(TransactionNamingStrategy.valueOf(arguments[0]));
        }

        var flink = StreamExecutionEnvironment.createLocalEnvironment(2, GlobalConfiguration.loadConfiguration("."));
        flink.fromSource(source.build(), WatermarkStrategy.noWatermarks(), "clicks")
            .map(String::toUpperCase)
            .sinkTo(sink.build());
        flink.execute();
    }

    private static Properties settings(String file) throws Exception {
        var settings = new Properties();
        settings.load(new FileReader(file));
        return settings;
    }
}
