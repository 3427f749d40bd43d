import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The Java client's load on a cluster. README.md in the folder above describes the history that it prints. */
public final class Workload {
    private static final int PARTITIONS = 3;
    private static final int ABORT_EVERY = 4;
    /** Longer than any outage, so that the client's own retries never give up. */
    private static final int TIMEOUT_MS = 600_000;

    private final String bootstrap;
    private final String topic;
    private final String groupProtocol;
    private final Map<String, Object> common = new HashMap<>();
    private volatile boolean producing = true;
    private volatile boolean producingLowAcks = true;
    private volatile int slowdown = 1;

    private Workload(String bootstrap, String topic, String groupProtocol) {
        this.bootstrap = bootstrap;
        this.topic = topic;
        this.groupProtocol = groupProtocol;
    }

    /** Arguments: the bootstrap servers, the topic, the group protocol, and KEY=VALUE settings of all clients. */
    public static void main(String[] args) throws IOException {
        Workload workload = new Workload(args[0], args[1], args[2]);
        for (String setting : List.of(args).subList(3, args.length)) {
            String[] parts = setting.split("=", 2);
            workload.common.put(parts[0], parts[1]);
        }
        start("java-idempotent", workload::produce);
        start("java-transactional", workload::transact);
        start("java-consumer", workload::consume);
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            if (line.equals("stop")) {
                workload.producing = false;
            } else if (line.equals("start-low-acks")) {
                start("java-acks-0", name -> workload.produceWithAcks(name, "0"));
                start("java-acks-1", name -> workload.produceWithAcks(name, "1"));
            } else if (line.equals("stop-low-acks")) {
                workload.producingLowAcks = false;
            } else {
                workload.slowdown = Integer.parseInt(line);
            }
        }
        Runtime.getRuntime().halt(0);
    }

    private interface Worker {
        void run(String name) throws InterruptedException;
    }

    private static void start(String name, Worker worker) {
        new Thread(() -> {
            try {
                worker.run(name);
                print(name, "done");
            } catch (InterruptedException | RuntimeException error) {
                printError(name, error);
            }
        }).start();
    }

    private static void print(String name, String event) {
        System.out.println(name + " " + event);
    }

    private static void printError(String name, Exception error) {
        error.printStackTrace();
        print(name, ("error " + error + ", caused by " + error.getCause()).replace('\n', ' '));
    }

    private Producer<String, String> producer(Map<String, Object> settings) {
        Map<String, Object> config = new HashMap<>(settings);
        config.put("bootstrap.servers", bootstrap);
        config.put("delivery.timeout.ms", TIMEOUT_MS);
        config.put("max.block.ms", TIMEOUT_MS);
        config.putAll(common);
        return new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    }

    private Consumer<String, String> consumer(String name) {
        Map<String, Object> config = new HashMap<>(common);
        config.putAll(Map.of(
            "bootstrap.servers", bootstrap,
            "group.id", topic + "-" + name,
            "group.protocol", groupProtocol,
            "isolation.level", "read_committed",
            "auto.offset.reset", "earliest",
            "enable.auto.commit", false,
            "default.api.timeout.ms", TIMEOUT_MS));
        return new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
    }

    private void send(Producer<String, String> producer, String name, int transaction, int sequence) {
        String value = name + ":" + transaction + ":" + sequence;
        producer.send(new ProducerRecord<>(topic, sequence % PARTITIONS, null, value), (ack, error) -> {
            if (error == null) {
                print(name, "ack " + ack.partition() + " " + (ack.hasOffset() ? ack.offset() : "None") + " " + value);
            } else {
                printError(name, error);
            }
        });
    }

    private void produce(String name) throws InterruptedException {
        try (Producer<String, String> producer = producer(Map.of("compression.type", "lz4"))) {
            for (int sequence = 0; producing; sequence++) {
                send(producer, name, 0, sequence);
                Thread.sleep(10L * slowdown);
            }
        }
    }

    private void produceWithAcks(String name, String acks) throws InterruptedException {
        try (Producer<String, String> producer = producer(Map.of("acks", acks))) {
            for (int sequence = 0; producingLowAcks; sequence++) {
                send(producer, name, 0, sequence);
                Thread.sleep(50);
            }
        }
    }

    private void transact(String name) throws InterruptedException {
        Map<String, Object> settings = Map.of("transactional.id", topic + "-" + name, "transaction.timeout.ms", TIMEOUT_MS);
        TopicPartition first = new TopicPartition(topic, 0);
        try (Producer<String, String> producer = producer(settings); Consumer<String, String> group = consumer(name)) {
            producer.initTransactions();
            for (int transaction = 1; producing; transaction++) {
                producer.beginTransaction();
                for (int index = 0; index < PARTITIONS; index++) {
                    send(producer, name, transaction, transaction * PARTITIONS + index);
                }
                producer.sendOffsetsToTransaction(Map.of(first, new OffsetAndMetadata(transaction)), group.groupMetadata());
                producer.flush();
                if (transaction % ABORT_EVERY == 0) {
                    producer.abortTransaction();
                } else {
                    producer.commitTransaction();
                    print(name, "commit-transaction " + transaction);
                    print(name, "commit-offset 0 " + transaction);
                }
                Thread.sleep(50L * slowdown);
                fetchOffsets(group, name, Set.of(first));
            }
        }
    }

    private void consume(String name) throws InterruptedException {
        try (Consumer<String, String> consumer = consumer(name)) {
            consumer.subscribe(List.of(topic));
            while (true) {
                ConsumerRecords<String, String> records = consumer.poll(Duration.ofMillis(200));
                Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
                for (ConsumerRecord<String, String> record : records) {
                    print(name, "read " + record.partition() + " " + record.offset() + " " + record.value());
                    offsets.put(new TopicPartition(topic, record.partition()), new OffsetAndMetadata(record.offset() + 1));
                }
                if (!offsets.isEmpty()) {
                    fetchOffsets(consumer, name, offsets.keySet());
                    consumer.commitSync(offsets);
                    offsets.forEach((key, next) -> print(name, "commit-offset " + key.partition() + " " + next.offset()));
                    Thread.sleep(50L * slowdown);
                }
            }
        }
    }

    private static void fetchOffsets(Consumer<String, String> consumer, String name, Set<TopicPartition> partitions) {
        Map<TopicPartition, OffsetAndMetadata> offsets = consumer.committed(partitions);
        for (TopicPartition partition : partitions) {
            OffsetAndMetadata committed = offsets.get(partition);
            print(name, "fetch-offset " + partition.partition() + " " + (committed == null ? -1 : committed.offset()));
        }
    }
}
