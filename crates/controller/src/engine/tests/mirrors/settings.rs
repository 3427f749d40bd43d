use milena_metadata::PRODUCER_ID_STEP;

use super::*;

const LOGIN: (&str, &str) = (
    "client.sasl.jaas.config",
    "org.apache.kafka.common.security.scram.ScramLoginModule required username=u password=hunter2;",
);

#[test]
fn only_the_first_mirror_raises_the_producer_ids() {
    let mut cluster = Cluster::with_brokers(1);
    let _: AllocateProducerIdsResponse =
        cluster.call(&AllocateProducerIdsRequest { broker_id: 1, broker_epoch: cluster.broker(1).epoch.0 });
    assert_eq!(cluster.change(creation("m", &[])).code, OK);
    let next = cluster.committed.image.next_producer_id();
    assert!(next % PRODUCER_ID_STEP == 0 && (1 << 44..1 << 52).contains(&next), "{next}");
    assert_eq!(cluster.change(deletion()).code, OK);
    assert_eq!(cluster.change(creation("n", &[])).code, OK);
    assert_eq!(cluster.committed.image.next_producer_id(), next);
    assert_eq!(mirror::producer_id_floor(&cluster.cluster_configs()), 1000);
}

#[test]
fn invalid_settings_are_rejected_without_their_secrets() {
    let mut cluster = Cluster::with_mirror();
    let long = "x".repeat(65);
    for (change, message) in [
        (creation("m", &[]), "already exists"),
        (creation("", &[]), "A mirror's name"),
        (creation("m.client", &[]), "A mirror's name"),
        (creation(&long, &[]), "A mirror's name"),
        (MirrorChange { is_new: false, ..creation("n", &[]) }, "does not exist"),
        (creation("n", &[("source.cluster.id", CLUSTER_ID)]), "cannot copy itself"),
        (creation("n", &[("source.cluster.id", "")]), "id is missing"),
        (with_settings(&[("source.cluster.id", "other")]), "Create another mirror"),
        (with_settings(&[("bootstrap.servers", " ")]), "HOST:PORT"),
        (with_settings(&[("bootstrap.servers", "u:hunter2@old.test:9092")]), "HOST:PORT"),
        (with_settings(&[("throttle", "0")]), "throttle is unknown, or its value"),
        (with_settings(&[("password", "hunter2")]), "password is unknown"),
        (with_settings(&[("client.ssl.keystore.location", "hunter2.p12")]), "cannot be stored"),
        (with_settings(&[("client.config", "hunter2.properties")]), "cannot be stored"),
        (with_settings(&[("topic.config.retention.ms", "soon")]), "retention.ms"),
        (with_settings(&[("topic.config.milena.mirror", "promoted")]), "Unknown topic config"),
        (with_settings(&[("topic.config.remote.storage.enable", "true")]), "Tiered Storage"),
        (with_settings(&[("acls", "true")]), "no authorizer"),
    ] {
        let error = cluster.change(change).to_string();
        assert!(error.contains(message) && !error.contains("hunter2"), "{message}: {error}");
    }
}

#[test]
fn a_secret_never_follows_a_change_of_its_recipient() {
    let mut cluster = Cluster::with_mirror();
    let secured = [("client.security.protocol", "SASL_SSL"), ("client.sasl.mechanism", "SCRAM-SHA-512"), LOGIN];
    for moved in [
        ("client.security.protocol", "SASL_PLAINTEXT"),
        ("client.sasl.mechanism", "PLAIN"),
        ("bootstrap.servers", "new.test:9092"),
    ] {
        assert_eq!(cluster.change(with_settings(&secured)).code, OK);
        let same = [("bootstrap.servers", "old.test:9092"), ("client.ssl.key.password", "x")];
        assert_eq!(cluster.change(with_settings(&same)).code, OK);
        assert_eq!(cluster.mirror().client.len(), 4);
        assert!(cluster.change(with_settings(&[moved])).to_string().contains("give it again"));
        assert_eq!(cluster.change(with_settings(&[LOGIN, moved])).code, OK);
        assert!(!cluster.mirror().client.contains_key("ssl.key.password"));
    }
}

#[test]
fn a_mirror_ends_only_with_all_its_topics() {
    let mut cluster = Cluster::with_mirror();
    assert_eq!(cluster.create_copy(1), OK);
    assert_eq!(cluster.change(creation("m2", &[])).code, OK);
    assert_eq!(cluster.change(MirrorChange { name: "m2".into(), ..deletion() }).code, OK);
    cluster.go_through(&["following"]);
    let promotion = with_settings(&[("promoted", "true")]);
    assert_eq!(cluster.change(deletion()).code, REFUSED);
    assert_eq!(cluster.change(promotion.clone()).code, STALE);
    assert_eq!(cluster.change(MirrorChange { topics: vec![cluster.to("promoting")], ..promotion }).code, OK);
    assert_eq!(cluster.change(deletion()).code, REFUSED);
    cluster.go_through(&["promoted"]);
    assert_eq!(cluster.change(deletion()).code, OK);
    assert_eq!(Vec::from_iter(cluster.cluster_configs().into_keys()), [mirror::PRODUCER_ID_FLOOR_KEY]);
    assert!(cluster.topic_configs()[mirror::TOPIC_KEY].starts_with("promoted mirror=m foreign="));
}

#[test]
fn a_validation_writes_nothing() {
    let mut cluster = Cluster::new();
    let request = IncrementalAlterConfigsRequest { validate_only: true, ..request(creation("m", &[])) };
    let response: IncrementalAlterConfigsResponse<'_> = cluster.call(&request);
    assert_eq!(response.mirror.unwrap().error_code, 0);
    assert!(cluster.written.is_empty());
}
