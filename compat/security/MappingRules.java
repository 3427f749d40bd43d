import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.URLDecoder;
import java.net.URLEncoder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.regex.Pattern;
import org.apache.kafka.common.security.kerberos.KerberosName;
import org.apache.kafka.common.security.kerberos.KerberosShortNamer;
import org.apache.kafka.common.security.ssl.SslPrincipalMapper;

/**
 * Prints a table of principal mapping rules again, with Kafka's results. The arguments are "ssl" or "kerberos", and the file.
 *
 * <p>A line has the rules and then pairs of a name and its result, separated by tabs. A result is the user in angle brackets,
 * "rejected", or "invalid" if the rules do not parse. Control characters are percent-encoded. The default realm is A.
 */
public final class MappingRules {
    private static final Pattern ENCODED = Pattern.compile("[%\\p{Cc}\\p{Zl}\\p{Zp}]");

    private interface Mapper {
        String user(String name) throws IOException;
    }

    private MappingRules() {}

    public static void main(String[] args) throws IOException {
        for (String line : Files.readAllLines(Path.of(args[1]))) {
            String[] cells = line.split("\t", -1);
            for (int i = 1; i < cells.length; i += 2) {
                String result = result(args[0], decode(cells[0]), decode(cells[i]));
                cells[i + 1] = ENCODED.matcher(result).replaceAll(match -> URLEncoder.encode(match.group(), UTF_8));
            }
            System.out.write((String.join("\t", cells) + "\n").getBytes(UTF_8));
        }
    }

    private static String decode(String cell) {
        return URLDecoder.decode(cell.replace("+", "%2B"), UTF_8);
    }

    private static String result(String kind, String rules, String name) {
        Mapper mapper;
        try {
            mapper = kind.equals("ssl") ? SslPrincipalMapper.fromRules(rules)::getName : kerberos(rules);
        } catch (IllegalArgumentException e) {
            return "invalid";
        }
        try {
            return "<" + mapper.user(name) + ">";
        } catch (IOException | RuntimeException e) {
            return "rejected";
        }
    }

    private static Mapper kerberos(String rules) {
        KerberosShortNamer namer = KerberosShortNamer.fromUnparsedRules("A", List.of(rules.split("\\s*,\\s*")));
        return name -> namer.shortName(KerberosName.parse(name));
    }
}
