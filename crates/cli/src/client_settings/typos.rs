//! Advice on a client config that does not exist.

use crate::failure::names::did_you_mean;

/// The configs that a typo is compared with. The builders can check a name, but have no list.
const KEYS: &str = "acks allow.auto.create.topics auto.commit.interval.ms auto.offset.reset batch.size bootstrap.servers \
    buffer.memory check.crcs client.dns.lookup client.id client.rack compression.gzip.level compression.lz4.level \
    compression.type compression.zstd.level connections.max.idle.ms default.api.timeout.ms delivery.timeout.ms \
    enable.auto.commit enable.idempotence exclude.internal.topics fetch.max.bytes fetch.max.wait.ms fetch.min.bytes \
    group.id group.instance.id group.protocol group.remote.assignor heartbeat.interval.ms isolation.level linger.ms \
    max.block.ms max.in.flight.requests.per.connection max.partition.fetch.bytes max.poll.interval.ms max.poll.records \
    max.request.size metadata.max.age.ms metadata.recovery.strategy partition.assignment.strategy \
    partitioner.adaptive.partitioning.enable partitioner.class partitioner.ignore.keys partitioner.rack.aware \
    receive.buffer.bytes receive.message.max.bytes reconnect.backoff.max.ms reconnect.backoff.ms request.timeout.ms \
    retries retry.backoff.max.ms retry.backoff.ms sasl.jaas.config sasl.kerberos.service.name sasl.mechanism \
    schema.registry.url security.protocol send.buffer.bytes session.timeout.ms share.acknowledgement.mode \
    share.acquire.mode socket.connection.setup.timeout.max.ms socket.connection.setup.timeout.ms \
    ssl.endpoint.identification.algorithm ssl.key.password ssl.keystore.location ssl.keystore.password \
    ssl.keystore.type ssl.truststore.location ssl.truststore.password ssl.truststore.type transaction.timeout.ms \
    transactional.id";

/// The end of a message about the unknown config `key`. It suggests only a config for which `applies` is true.
pub(crate) fn advice(key: &str, mut applies: impl FnMut(&str) -> bool) -> String {
    did_you_mean(key, KEYS.split(' ').filter(|key| applies(key)))
}

/// As [`advice`], for a `--property` of Kafka's console tools that is a flag here.
pub(crate) fn console_property(key: &str) -> Option<&'static str> {
    match key {
        "parse.key" | "key.separator" => Some("; did you mean -k of `produce`, or -f of `consume`?"),
        _ if key.starts_with("print.") => Some(r"; did you mean a format, such as -f '%k %s\n'?"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use milena_client::Client;
    use milena_schema::RegistryClient;

    use super::*;

    #[test]
    fn every_suggested_config_exists() {
        let client = Client::builder().bootstrap_servers("a:1").build().unwrap();
        for key in KEYS.split(' ') {
            let outcomes = [
                Client::builder().property(key, ""),
                client.producer().property(key, ""),
                client.consumer().property(key, ""),
                client.share_consumer().property(key, ""),
                Ok(RegistryClient::reads(key)),
            ];
            assert!(!outcomes.iter().all(|known| matches!(known, Ok(false))), "{key}");
        }
    }
}
