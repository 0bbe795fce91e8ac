import java.io.FileReader;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.admin.Admin;

/** Prints a streams group, with a newer client than Kafka's tool has. The arguments are a settings file and the group. */
public class DescribeGroup {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.load(new FileReader(arguments[0]));
        try (var admin = Admin.create(settings)) {
            System.out.println(admin.describeStreamsGroups(List.of(arguments[1])).all().get());
        }
    }
}
