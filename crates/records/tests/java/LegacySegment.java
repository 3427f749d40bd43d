// A log segment in message formats 0 and 1, written by Apache Kafka's own classes, with Kafka's reading of it.
// java -cp '<libs>/*' LegacySegment.java <dir>     writes legacy.log, legacy.tsv and legacy-compacted.log
// legacy.dump is the output of kafka-dump-log --print-data-log for legacy.log, without its first line.
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.HashMap;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.record.TimestampType;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.Record;
import org.apache.kafka.common.record.internal.RecordBatch;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.common.utils.internals.BufferSupplier;

public class LegacySegment {
    static final long T0 = 1_500_000_000_000L;
    static final ByteBuffer LOG = ByteBuffer.allocate(1 << 20);
    static long offset = 0;

    /** Four records; with gaps, every second offset is missing. */
    static void append(int magic, String codec, TimestampType type, boolean gaps) {
        var builder = MemoryRecords.builder(ByteBuffer.allocate(4096), (byte) magic, Compression.of(codec).build(), type, offset,
            type == TimestampType.LOG_APPEND_TIME ? T0 + offset * 10 + 5 : -1);
        for (int i = 0; i < 4; i++) {
            byte[] key = offset % 13 == 7 ? null : ("k" + (offset % 3 == 0 ? offset % 4 : offset)).getBytes();
            byte[] value = offset % 5 == 4 ? null : ("v" + offset).getBytes();
            builder.appendWithOffset(offset, T0 + offset * 10 - (i == 3 ? 15 : 0), key, value);
            offset += gaps && i < 3 ? 2 : 1;
        }
        LOG.put(builder.build().buffer());
    }

    static String text(ByteBuffer bytes) {
        return bytes == null ? "null" : Utils.utf8(bytes);
    }

    public static void main(String[] args) throws Exception {
        String[] codecs = {"none", "gzip", "snappy", "lz4"};
        for (String codec : codecs) append(0, codec, TimestampType.CREATE_TIME, codec.equals("snappy"));
        for (String codec : codecs) append(1, codec, TimestampType.CREATE_TIME, !codec.equals("snappy"));
        append(2, "none", TimestampType.CREATE_TIME, false);
        for (String codec : codecs) append(1, codec, TimestampType.LOG_APPEND_TIME, false);
        byte[] bytes = Arrays.copyOf(LOG.array(), LOG.position());
        Files.write(Path.of(args[0], "legacy.log"), bytes);

        var log = MemoryRecords.readableRecords(ByteBuffer.wrap(bytes));
        var lines = new StringBuilder();
        var latest = new HashMap<String, Long>();
        for (Record r : log.records()) {
            lines.append(r.offset() + "\t" + r.timestamp() + "\t" + text(r.key()) + "\t" + text(r.value()) + "\n");
            latest.put(text(r.key()), r.offset());
        }
        Files.writeString(Path.of(args[0], "legacy.tsv"), lines);

        // A first cleaning at T0 + 10000 with delete.retention.ms=1000.
        var filter = new MemoryRecords.RecordFilter(T0 + 10_000, 1000) {
            protected BatchRetentionResult checkBatchRetention(RecordBatch batch) {
                return new BatchRetentionResult(BatchRetention.DELETE_EMPTY, false);
            }

            protected boolean shouldRetainRecord(RecordBatch batch, Record r) {
                return r.hasKey() && latest.get(text(r.key())) == r.offset();
            }
        };
        ByteBuffer out = log.filterTo(filter, ByteBuffer.allocate(1 << 20), BufferSupplier.NO_CACHING, Integer.MAX_VALUE).outputBuffer();
        Files.write(Path.of(args[0], "legacy-compacted.log"), Arrays.copyOf(out.array(), out.position()));
    }
}
