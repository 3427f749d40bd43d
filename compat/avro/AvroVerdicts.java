import java.io.IOException;
import java.io.PrintWriter;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Optional;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;

/**
 * Reads a file whose lines are an old and a new schema in turn. For each pair it prints, separated by tabs: the text of
 * each schema or "invalid", and if both are valid, whether the new one reads the old one, and the reverse.
 */
public final class AvroVerdicts {
    private AvroVerdicts() {}

    public static void main(String[] args) throws IOException {
        List<String> lines = Files.readAllLines(Path.of(args[0]));
        try (PrintWriter out = new PrintWriter(System.out, false, StandardCharsets.UTF_8)) {
            for (int at = 0; at < lines.size(); at += 2) {
                Optional<Schema> older = parse(lines.get(at));
                Optional<Schema> newer = parse(lines.get(at + 1));
                out.print(text(older) + "\t" + text(newer));
                if (older.isPresent() && newer.isPresent()) {
                    out.print("\t" + reads(newer.get(), older.get()) + "\t" + reads(older.get(), newer.get()));
                }
                out.println();
            }
        }
    }

    private static Optional<Schema> parse(String text) {
        try {
            return Optional.of(new Schema.Parser().parse(text));
        } catch (RuntimeException | StackOverflowError invalid) {
            return Optional.empty();
        }
    }

    private static String text(Optional<Schema> schema) {
        return schema.map(Object::toString).orElse("invalid");
    }

    private static boolean reads(Schema reader, Schema writer) {
        try {
            return SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType()
                    == SchemaCompatibility.SchemaCompatibilityType.COMPATIBLE;
        } catch (RuntimeException ambiguousAlias) {
            return false;
        }
    }
}
