import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Map;
import org.apache.kafka.connect.data.SchemaAndValue;
import org.apache.kafka.connect.json.JsonConverter;

/** Reads each line of its input as a sink does, and prints it again as a source would write it. */
public class Converting {
    public static void main(String[] arguments) throws Exception {
        JsonConverter converter = new JsonConverter();
        converter.configure(Map.of("schemas.enable", "true"), false);
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line; (line = input.readLine()) != null; ) {
            SchemaAndValue read = converter.toConnectData("topic", line.getBytes(UTF_8));
            System.out.write(converter.fromConnectData("topic", read.schema(), read.value()));
            System.out.println();
        }
    }
}
