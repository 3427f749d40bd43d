"""The programs in the manual of 0.1.3. Never edit this copy. If a change breaks it, fix the change."""

import pytest
from confluent_kafka import Producer

import milena


def test_an_order_survives_a_crash(milena_broker):
    producer = Producer({"bootstrap.servers": milena_broker.bootstrap_servers})
    producer.produce("orders", b"apples")
    producer.flush()

    milena_broker.kill()
    milena_broker.start()

    assert milena_broker.run("consume", "orders", "--from", "beginning", "--exit") == "apples\n"


@pytest.fixture(scope="session")
def kafka():
    with milena.Cluster(5, settings={"num.partitions": 3}) as cluster:
        yield cluster


def test_the_cluster_of_the_session_has_five_nodes(kafka):
    assert len(kafka.bootstrap_servers.split(",")) == 5


@pytest.mark.parametrize("milena_settings", [{"num.partitions": 3}])
def test_the_other_fixtures_exist(milena_cluster, milena_registry):
    assert len(milena_cluster.bootstrap_servers.split(",")) == 3
    assert milena_registry.startswith("http://")
