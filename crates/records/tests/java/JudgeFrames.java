// Asks Apache Kafka's own decoders about the compressed bodies of tests/data/frames.tsv, and prints the file with their verdicts.
// java -cp '<libs>/*' JudgeFrames.java <file>
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HexFormat;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.utils.internals.BufferSupplier;

public class JudgeFrames {
    static String verdict(short codec, int count, byte[] body, boolean asBroker) {
        ByteBuffer bytes = ByteBuffer.allocate(61 + body.length);
        bytes.putInt(8, 49 + body.length).put(16, (byte) 2).putShort(21, codec).putInt(57, count).put(61, body);
        var batch = MemoryRecords.readableRecords(bytes).batches().iterator().next();
        var buffers = BufferSupplier.create();
        try (var records = asBroker ? batch.skipKeyValueIterator(buffers) : batch.streamingIterator(buffers)) {
            while (records.hasNext()) records.next();
            return "reads";
        } catch (RuntimeException | Error e) {
            return "fails";
        }
    }

    public static void main(String[] args) throws Exception {
        for (String line : Files.readAllLines(Path.of(args[0]))) {
            String[] columns = line.split("\t", -1);
            if (!line.startsWith("#")) {
                short codec = Short.parseShort(columns[1]);
                int count = Integer.parseInt(columns[2]);
                byte[] body = HexFormat.of().parseHex(columns[5]);
                columns[3] = verdict(codec, count, body, true);
                columns[4] = verdict(codec, count, body, false);
            }
            System.out.println(String.join("\t", columns));
        }
    }
}
