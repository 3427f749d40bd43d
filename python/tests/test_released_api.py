"""Tests written against the module and the fixtures of commit 40413cad.

They must keep passing: if a change breaks one, fix the change and not this file.
"""

import json
from importlib import resources
from pathlib import Path

import pytest

import milena
from milena import Broker, Cluster, MilenaError, Node, Settings, find_binary


def consume(cluster, count):
    return cluster.run("consume", "orders", "--from", "beginning", "-c", str(count))


def racks(cluster):
    return {broker["rack"] for broker in json.loads(cluster.run("cluster", "describe", "-o", "json"))["brokers"]}


def running(cluster):
    return [node.id for node in cluster.nodes.values() if node.pid is not None]


def test_the_module_exports_its_names_and_types():
    assert {"Broker", "Cluster", "MilenaError", "Node", "Settings", "find_binary"} <= set(milena.__all__)
    assert issubclass(Broker, Cluster)
    assert issubclass(MilenaError, Exception)
    assert resources.files(milena).joinpath("py.typed").is_file()


def test_a_variable_selects_the_binary(monkeypatch, tmp_path):
    assert find_binary().is_file()

    chosen = tmp_path / "chosen"
    chosen.symlink_to(find_binary())
    monkeypatch.setenv("MILENA_BINARY", str(chosen))
    assert find_binary() == chosen


def test_the_broker_fixture_has_one_node_and_no_settings(milena_broker, milena_settings):
    assert milena_settings == {}
    assert isinstance(milena_broker, Broker)
    assert list(milena_broker.nodes) == [1]

    node = milena_broker.nodes[1]
    assert isinstance(node, Node)
    assert isinstance(node.pid, int)
    assert isinstance(node.log, str)
    assert isinstance(node.data_dir, Path)
    assert (node.data_dir / "meta.properties").is_file()
    assert node.address == milena_broker.bootstrap_servers


@pytest.mark.parametrize("through_node", [False, True])
def test_a_broker_stops_and_starts_with_its_records_and_address(milena_broker, through_node):
    node = milena_broker.nodes[1]
    subject = node if through_node else milena_broker
    address = node.address
    milena_broker.run("topic", "create", "orders")
    milena_broker.run("produce", "orders", input="apples\n")

    for end, is_clean in [(subject.stop, True), (subject.kill, False)]:
        end()
        assert node.pid is None
        assert (node.data_dir / ".kafka_cleanshutdown").exists() == is_clean
        subject.start()

    pid = node.pid
    subject.restart()
    assert node.pid not in (None, pid)
    assert node.address == address
    assert consume(milena_broker, 1) == "apples\n"


@pytest.mark.parametrize("milena_settings", [{"broker.rack": "east"}])
def test_the_cluster_fixture_replicates_to_three_nodes(milena_cluster):
    nodes = milena_cluster.nodes
    assert isinstance(milena_cluster, Cluster)
    assert milena_cluster.bootstrap_servers.split(",") == [nodes[id].address for id in (1, 2, 3)]
    assert racks(milena_cluster) == {"east"}

    milena_cluster.run("topic", "create", "orders")
    milena_cluster.run("produce", "orders", input="apples\n")
    assert all((node.data_dir / "orders-0").is_dir() for node in nodes.values())

    nodes[1].stop()
    assert running(milena_cluster) == [2, 3]
    assert milena_cluster.schema_registry_url == nodes[2].schema_registry_url
    milena_cluster.run("produce", "orders", input="pears\n")

    milena_cluster.start()
    assert running(milena_cluster) == [1, 2, 3]
    assert consume(milena_cluster, 2) == "apples\npears\n"

    milena_cluster.kill()
    assert running(milena_cluster) == []


def test_the_registry_fixture_is_the_url_of_the_broker(milena_broker, milena_registry, tmp_path):
    assert milena_registry == milena_broker.schema_registry_url
    assert milena_registry.startswith("http://")

    schema = tmp_path / "order.avsc"
    schema.write_text('"string"')
    milena_broker.run("schema", "register", "orders-value", str(schema), "--schema-registry", milena_registry)
    assert "orders-value" in milena_broker.run("schema", "list")


class TestOverriddenSettings:
    @pytest.fixture
    def milena_settings(self) -> Settings:
        return {
            "broker.rack": "west",
            "num.partitions": 3,
            "log.cleaner.min.cleanable.ratio": 0.25,
            "auto.create.topics.enable": False,
        }

    def test_values_of_each_type_are_accepted(self, milena_broker):
        assert racks(milena_broker) == {"west"}


def test_a_with_block_ends_the_nodes_and_deletes_their_data(tmp_path):
    with Cluster(nodes=2, settings={"broker.rack": "east"}, parent_dir=tmp_path) as cluster:
        assert running(cluster) == [1, 2]
        assert cluster.nodes[2].data_dir.is_relative_to(tmp_path.resolve())

    assert running(cluster) == []
    assert list(tmp_path.iterdir()) == []


def test_close_does_the_same():
    broker = Broker()
    broker.close()

    assert running(broker) == []
    assert not broker.nodes[1].data_dir.exists()


def test_failures_have_their_types_and_name_the_cause(milena_broker, tmp_path):
    with pytest.raises(MilenaError, match="missing"):
        milena_broker.run("topic", "describe", "missing")
    with pytest.raises(MilenaError, match="num.partitions"):
        Broker(settings={"num.partitions": "wrong"}, parent_dir=tmp_path)
    with pytest.raises(ValueError, match="nodes"):
        Cluster(0)
