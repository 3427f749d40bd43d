import java.util.Map;

import org.apache.kafka.common.errors.PolicyViolationException;
import org.apache.kafka.server.policy.AlterConfigPolicy;
import org.apache.kafka.server.policy.CreateTopicPolicy;

/** For Apache Kafka, the equivalent of max.partitions=2 and config.retention.ms=1000.. */
public class Bounds implements CreateTopicPolicy, AlterConfigPolicy {
    @Override
    public void validate(CreateTopicPolicy.RequestMetadata topic) {
        int partitions = topic.numPartitions() == null ? topic.replicasAssignments().size() : topic.numPartitions();
        if (partitions > 2)
            throw new PolicyViolationException("too many partitions");
        checkRetention(topic.configs().get("retention.ms"));
    }

    @Override
    public void validate(AlterConfigPolicy.RequestMetadata change) {
        checkRetention(change.configs().get("retention.ms"));
        checkRetention(change.configs().get("log.retention.ms"));
    }

    private static void checkRetention(String value) {
        long ms = value == null ? -1 : Long.parseLong(value);
        if (ms >= 0 && ms < 1000)
            throw new PolicyViolationException("too short a retention");
    }

    @Override
    public void configure(Map<String, ?> configs) { }

    @Override
    public void close() { }
}
