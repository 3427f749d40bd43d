import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Properties;
import java.util.TreeMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.serialization.StringSerializer;

/** Writes an order for each of six customers, and exits with 1 if an order is not acknowledged. */
public final class OrderProducer {
    private static final Map<String, String> ORDERS = new TreeMap<>(Map.of(
            "ada", "apples", "bob", "bread", "cleo", "cheese", "dan", "dates", "gus", "grapes", "mia", "milk"));

    private OrderProducer() {}

    public static void main(String[] args) throws ExecutionException, InterruptedException {
        var config = new Properties();
        config.put("bootstrap.servers", System.getenv().getOrDefault("MILENA_BOOTSTRAP_SERVERS", "localhost:9092"));

        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            // Sending all orders before waiting for the first lets the client batch them.
            var deliveries = new LinkedHashMap<String, Future<RecordMetadata>>();
            ORDERS.forEach((customer, item) -> {
                deliveries.put(customer, producer.send(new ProducerRecord<>("orders", customer, item)));
            });

            for (var delivery : deliveries.entrySet()) {
                // This throws if the order was not acknowledged.
                RecordMetadata written = delivery.getValue().get();
                System.out.printf(
                        "wrote %s to partition %d at offset %d%n",
                        delivery.getKey(), written.partition(), written.offset());
            }
        }
    }
}
