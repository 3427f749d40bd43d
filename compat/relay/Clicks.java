import java.nio.charset.StandardCharsets;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Writes numbered records of 1,000 bytes to the topic `clicks`, in one transaction a second, until it is killed. It prints
 * the number of records after each commit, and ends at any error. The arguments are the producer's KEY=VALUE settings.
 */
public final class Clicks {
    private static final int RECORDS_PER_TRANSACTION = 3000;

    public static void main(String[] arguments) throws InterruptedException {
        Properties settings = new Properties();
        for (String argument : arguments) {
            String[] setting = argument.split("=", 2);
            settings.put(setting[0], setting[1]);
        }
        ByteArraySerializer bytes = new ByteArraySerializer();
        try (KafkaProducer<byte[], byte[]> producer = new KafkaProducer<>(settings, bytes, bytes)) {
            producer.initTransactions();
            for (long count = 0; ; ) {
                long next = System.currentTimeMillis() + 1000;
                producer.beginTransaction();
                for (int index = 0; index < RECORDS_PER_TRANSACTION; index++) {
                    String number = Long.toString(count++);
                    String value = number + " ".repeat(1000 - number.length());
                    producer.send(new ProducerRecord<>("clicks", value.getBytes(StandardCharsets.US_ASCII)));
                }
                producer.commitTransaction();
                System.out.println(count);
                Thread.sleep(Math.max(0, next - System.currentTimeMillis()));
            }
        }
    }
}
