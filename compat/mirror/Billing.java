// A transactional application that moves to another cluster. compat/README.md describes its arguments and output.

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;

import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public final class Billing {
    private static final String INPUT = "orders";
    private static final String OUTPUT = "orders-billed";
    private static final int ORDERS_PER_ROUND = 5;
    /** Lower than the number of new orders, so that the application always stops with a backlog. */
    private static final int BILLS_PER_ROUND = 4;

    private static volatile boolean isStopping;

    private Billing() {}

    public static void main(String[] args) throws InterruptedException {
        CompletableFuture<Void> closed = new CompletableFuture<>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            isStopping = true;
            closed.join();
        }));
        try {
            run(args[0], Long.parseLong(args[1]), args.length > 2 ? Long.parseLong(args[2]) : Long.MAX_VALUE);
        } finally {
            closed.complete(null);
        }
    }

    private static void run(String bootstrap, long first, long end) throws InterruptedException {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "group.id", "billing",
            "isolation.level", "read_committed", "auto.offset.reset", "earliest", "enable.auto.commit", false,
            "max.poll.records", BILLS_PER_ROUND, "fetch.max.wait.ms", 20);
        try (KafkaProducer<String, String> shop = producer(bootstrap, "shop");
             KafkaProducer<String, String> biller = producer(bootstrap, "biller");
             KafkaConsumer<String, String> consumer =
                 new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(INPUT));
            long next = first;
            for (int round = 0; !isStopping; round++) {
                if (next < end) {
                    next = order(shop, next, round % 4 != 0);
                    Thread.sleep(200);
                }
                bill(consumer, biller, round % 3 != 0);
            }
            System.out.println("next " + next);
        }
    }

    private static KafkaProducer<String, String> producer(String bootstrap, String id) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "transactional.id", id,
            "compression.type", "gzip", "transaction.timeout.ms", 600_000);
        KafkaProducer<String, String> producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
        producer.initTransactions();
        return producer;
    }

    /** Writes the orders from this number on, and returns the first that is not committed. */
    private static long order(KafkaProducer<String, String> shop, long first, boolean commits) {
        shop.beginTransaction();
        for (long number = first; number < first + ORDERS_PER_ROUND; number++) {
            shop.send(new ProducerRecord<>(INPUT, Long.toString(number), Long.toString(number)));
        }
        end(shop, commits);
        return commits ? first + ORDERS_PER_ROUND : first;
    }

    private static void bill(KafkaConsumer<String, String> consumer, KafkaProducer<String, String> biller, boolean commits) {
        ConsumerRecords<String, String> orders = consumer.poll(Duration.ofMillis(200));
        if (orders.isEmpty()) {
            return;
        }
        biller.beginTransaction();
        for (ConsumerRecord<String, String> order : orders) {
            biller.send(new ProducerRecord<>(OUTPUT, order.key(), order.value()));
        }
        biller.sendOffsetsToTransaction(orders.nextOffsets(), consumer.groupMetadata());
        end(biller, commits);
        if (!commits) {
            for (TopicPartition partition : orders.partitions()) {
                consumer.seek(partition, orders.records(partition).get(0).offset());
            }
        }
        System.out.println(commits ? "committed" : "aborted");
    }

    private static void end(KafkaProducer<String, String> producer, boolean commits) {
        // An abort would drop the records that are not sent yet.
        producer.flush();
        if (commits) {
            producer.commitTransaction();
        } else {
            producer.abortTransaction();
        }
    }
}
