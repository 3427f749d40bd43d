import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Prints orders as a member of the group {@code billing}, until Ctrl-C or SIGTERM. */
public final class OrderConsumer {
    private static volatile boolean stopping;

    private OrderConsumer() {}

    public static void main(String[] args) {
        var config = new Properties();
        config.put("bootstrap.servers", System.getenv().getOrDefault("MILENA_BOOTSTRAP_SERVERS", "localhost:9092"));
        config.put("group.id", "billing");
        config.put("group.protocol", "consumer");
        config.put("auto.offset.reset", "earliest");

        // The JVM exits when its shutdown hooks return, so this one waits until the consumer is closed.
        var closed = new CompletableFuture<Void>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            stopping = true;
            closed.join();
        }));

        // Closing the consumer commits the offsets and leaves the group.
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("orders"), new Reporter());
            while (!stopping) {
                consumer.poll(Duration.ofMillis(500)).forEach(OrderConsumer::process);
            }
        } finally {
            closed.complete(null);
        }
    }

    private static void process(ConsumerRecord<String, String> order) {
        System.out.printf(
                "partition %d offset %d: %s ordered %s%n",
                order.partition(), order.offset(), order.key(), order.value());
    }

    /** Prints the partitions that the group gives to this member, and those that it takes away. */
    private static final class Reporter implements ConsumerRebalanceListener {
        @Override
        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            report("assigned", partitions);
        }

        @Override
        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            report("revoked", partitions);
        }

        private static void report(String change, Collection<TopicPartition> partitions) {
            if (!partitions.isEmpty()) {
                System.out.println(change + " " + partitions.stream().map(TopicPartition::partition).sorted().toList());
            }
        }
    }
}
