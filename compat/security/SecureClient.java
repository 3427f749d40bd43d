import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.ApiException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Runs each line of its input as a command with a new client, and prints the result as one line of JSON. */
public final class SecureClient {
    record Command(
            String action,
            Map<String, Object> properties,
            String topic,
            String group,
            List<String> values,
            int count,
            int seconds) {}

    private SecureClient() {}

    public static void main(String[] args) throws IOException, InterruptedException {
        var json = new ObjectMapper();
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            System.out.println(json.writeValueAsString(run(json.readValue(line, Command.class))));
        }
    }

    private static Map<String, Object> run(Command command) throws InterruptedException {
        try {
            return switch (command.action()) {
                case "list" -> list(command);
                case "produce" -> produce(command);
                case "consume" -> consume(command);
                default -> throw new IllegalArgumentException(command.action());
            };
        } catch (ExecutionException | RuntimeException failure) {
            Throwable cause = failure;
            while (!(cause instanceof ApiException) && cause.getCause() != null) {
                cause = cause.getCause();
            }
            return Map.of("exception", cause instanceof ApiException ? cause.getClass().getSimpleName() : cause.toString());
        }
    }

    private static Map<String, Object> list(Command command) throws ExecutionException, InterruptedException {
        try (var admin = Admin.create(command.properties())) {
            return Map.of("topics", admin.listTopics().names().get());
        }
    }

    /** Sends the values, repeatedly for the given seconds. Returns their number, and which metrics are above zero. */
    private static Map<String, Object> produce(Command command) throws ExecutionException, InterruptedException {
        boolean transactional = command.properties().containsKey("transactional.id");
        try (var producer = new KafkaProducer<>(command.properties(), new StringSerializer(), new StringSerializer())) {
            if (transactional) {
                producer.initTransactions();
                producer.beginTransaction();
            }
            int sent = 0;
            Instant end = null;
            do {
                for (String value : command.values()) {
                    producer.send(new ProducerRecord<>(command.topic(), value)).get();
                    sent++;
                }
                // The time counts from the first response, so that it excludes the login.
                end = end == null ? Instant.now().plusSeconds(command.seconds()) : end;
                Thread.sleep(50);
            } while (Instant.now().isBefore(end));
            if (transactional) {
                producer.commitTransaction();
            }
            Map<String, Boolean> positive = new HashMap<>();
            producer.metrics().forEach((name, metric) ->
                    positive.put(name.name(), metric.metricValue() instanceof Double value && value > 0));
            return Map.of("sent", sent, "positive", positive);
        }
    }

    /** Reads the given number of values as a member of the group, and commits. */
    private static Map<String, Object> consume(Command command) {
        command.properties().putAll(Map.of("group.id", command.group(), "auto.offset.reset", "earliest"));
        try (var consumer = new KafkaConsumer<>(command.properties(), new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(command.topic()));
            List<String> values = new ArrayList<>();
            Instant end = Instant.now().plusSeconds(120);
            while (values.size() < command.count() && Instant.now().isBefore(end)) {
                consumer.poll(Duration.ofSeconds(1)).forEach(record -> values.add(record.value()));
            }
            consumer.commitSync();
            return Map.of("values", values);
        }
    }
}
