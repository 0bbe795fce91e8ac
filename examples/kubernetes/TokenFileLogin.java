import java.io.IOException;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.Base64;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.UnsupportedCallbackException;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.common.config.ConfigException;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerToken;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerTokenCallback;

/**
 * A login handler for kafka-clients before 4.1, whose own handler reads a token file only once.
 * The client calls it before each token expires, and it reads the file every time.
 */
public final class TokenFileLogin implements AuthenticateCallbackHandler {
    private static final String URL = "sasl.oauthbearer.token.endpoint.url";
    private static final Pattern EXPIRY = Pattern.compile("\"exp\"\\s*:\\s*(\\d+)");
    private static final Pattern SUBJECT = Pattern.compile("\"sub\"\\s*:\\s*\"([^\"]+)\"");

    private Path file;

    @Override
    public void configure(Map<String, ?> settings, String mechanism, List<AppConfigurationEntry> entries) {
        String url = String.valueOf(settings.get(URL));
        if (!url.startsWith("file:")) {
            throw new ConfigException(URL + " must be a file: URL");
        }
        file = Paths.get(URI.create(url));
    }

    @Override
    public void handle(Callback[] callbacks) throws IOException, UnsupportedCallbackException {
        for (Callback callback : callbacks) {
            if (!(callback instanceof OAuthBearerTokenCallback)) {
                throw new UnsupportedCallbackException(callback);
            }
            ((OAuthBearerTokenCallback) callback).token(read());
        }
    }

    @Override
    public void close() {}

    /** The broker verifies the token. The client needs its claims only to plan the next login. */
    private OAuthBearerToken read() throws IOException {
        String token = new String(Files.readAllBytes(file), StandardCharsets.UTF_8).trim();
        String[] parts = token.split("\\.");
        if (parts.length != 3) {
            throw new IOException(file + " holds no JWT");
        }
        String claims = new String(Base64.getUrlDecoder().decode(parts[1]), StandardCharsets.UTF_8);
        long expiresMs = 1000 * Long.parseLong(find(EXPIRY, claims));
        String subject = find(SUBJECT, claims);

        return new OAuthBearerToken() {
            @Override
            public String value() {
                return token;
            }

            @Override
            public long lifetimeMs() {
                return expiresMs;
            }

            @Override
            public String principalName() {
                return subject;
            }

            @Override
            public Set<String> scope() {
                return Collections.emptySet();
            }

            @Override
            public Long startTimeMs() {
                return null;
            }
        };
    }

    private String find(Pattern claim, String claims) throws IOException {
        Matcher found = claim.matcher(claims);
        if (!found.find()) {
            throw new IOException("the JWT in " + file + " lacks exp or sub");
        }
        return found.group(1);
    }
}
