// Reads a number of records with the Java client. compat/README.md describes its arguments and output.

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;

import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public final class Reader {
    private Reader() {}

    public static void main(String[] args) throws ExecutionException, InterruptedException {
        Map<String, Object> address = Map.of("bootstrap.servers", args[0]);
        String topic = args[1];
        String protocol = args[3];
        boolean isMember = !protocol.equals("none");
        Map<String, Object> config = new HashMap<>(address);
        config.putAll(Map.of("isolation.level", "read_committed", "auto.offset.reset", "earliest",
            "enable.auto.commit", false, "max.poll.records", 1));
        if (isMember) {
            config.putAll(Map.of("group.id", args[2], "group.protocol", protocol));
        }
        try (KafkaConsumer<String, String> consumer =
                 new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
             KafkaProducer<String, String> echo =
                 args.length > 5 ? new KafkaProducer<>(address, new StringSerializer(), new StringSerializer()) : null) {
            if (isMember) {
                consumer.subscribe(List.of(topic));
            } else {
                consumer.assign(List.of(new TopicPartition(topic, 0)));
            }
            for (int left = Integer.parseInt(args[4]); left > 0;) {
                for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofSeconds(1))) {
                    if (echo != null) {
                        echo.send(new ProducerRecord<>(args[5], record.value())).get();
                    }
                    if (isMember) {
                        consumer.commitSync();
                    }
                    System.out.println(record.offset() + " " + record.value());
                    left--;
                }
            }
        }
    }
}
