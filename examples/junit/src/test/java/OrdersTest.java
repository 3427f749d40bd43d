import static org.junit.jupiter.api.Assertions.assertEquals;

import com.google.gson.JsonParser;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

class OrdersTest {
    private Process milena;
    private String servers;

    @BeforeEach
    void startMilena() throws Exception {
        milena = new ProcessBuilder("milena", "start", "--ephemeral").redirectError(ProcessBuilder.Redirect.INHERIT).start();
        servers = JsonParser.parseString(milena.inputReader().readLine()).getAsJsonObject().get("bootstrap_servers").getAsString();
    }

    @AfterEach
    void stopMilena() throws Exception {
        milena.destroy();
        milena.waitFor();
    }

    @Test
    void writesAnOrder() throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", servers);
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            assertEquals(0, producer.send(new ProducerRecord<>("orders", "apples")).get().offset());
        }
    }
}
