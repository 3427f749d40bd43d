import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.List;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericData;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.io.Encoder;
import org.apache.avro.io.EncoderFactory;

/**
 * Reads a file whose lines are a schema and a record as JSON in turn. For each pair it prints the record's binary
 * encoding in hex, or "rejected".
 */
public final class AvroRecords {
    private AvroRecords() {}

    public static void main(String[] args) throws IOException {
        List<String> lines = Files.readAllLines(Path.of(args[0]));
        for (int at = 0; at < lines.size(); at += 2) {
            System.out.println(encode(new Schema.Parser().parse(lines.get(at)), lines.get(at + 1)));
        }
    }

    private static String encode(Schema schema, String json) {
        try {
            Object record = new OrderedReader(schema).read(null, DecoderFactory.get().jsonDecoder(schema, json));

            ByteArrayOutputStream bytes = new ByteArrayOutputStream();
            Encoder encoder = EncoderFactory.get().directBinaryEncoder(bytes, null);
            new GenericDatumWriter<>(schema).write(record, encoder);
            return HexFormat.of().formatHex(bytes.toByteArray());
        } catch (IOException | RuntimeException rejected) {
            return "rejected";
        }
    }

    /** Keeps a map's entries in their order, so that the bytes can be compared. */
    private static final class OrderedReader extends GenericDatumReader<Object> {
        OrderedReader(Schema schema) {
            super(schema, schema, new GenericData().setFastReaderEnabled(false));
        }

        @Override
        protected Object newMap(Object old, int size) {
            return new LinkedHashMap<>();
        }
    }
}
