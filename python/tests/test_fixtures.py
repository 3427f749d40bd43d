import gc
import json
import os
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer

from milena import Broker, Cluster, MilenaError, find_binary


def produce(cluster, value):
    errors = []
    producer = Producer({"bootstrap.servers": cluster.bootstrap_servers, "enable.idempotence": True})
    producer.produce("orders", value, on_delivery=lambda error, _: errors.append(error))
    producer.flush(60)
    assert errors == [None]


def consume(cluster, count):
    config = {"bootstrap.servers": cluster.bootstrap_servers, "group.id": "g", "auto.offset.reset": "earliest"}
    with Consumer(config) as consumer:
        consumer.subscribe(["orders"])
        return [message.value() for message in consumer.consume(count, 60)]


def running(cluster):
    return [node.id for node in cluster.nodes.values() if node.pid is not None]


def is_running(pid):
    try:
        return "zombie" not in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False


def test_a_broker_keeps_its_records_and_its_address(milena_broker):
    produce(milena_broker, b"a")
    pid = milena_broker.nodes[1].pid
    milena_broker.kill()
    assert not is_running(pid)
    milena_broker.restart()
    produce(milena_broker, b"b")
    milena_broker.restart()
    assert consume(milena_broker, 2) == [b"a", b"b"]
    assert milena_broker.nodes[1].log.count("not stopped in order") == 1


def test_a_variable_selects_the_binary(monkeypatch, tmp_path):
    assert find_binary().is_file()

    chosen = tmp_path / "chosen"
    chosen.symlink_to(find_binary())
    monkeypatch.setenv("MILENA_BINARY", str(chosen))
    assert find_binary() == chosen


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
    assert consume(milena_broker, 1) == [b"apples"]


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


def test_a_cluster_survives_the_loss_of_a_node_and_of_all(milena_cluster):
    produce(milena_cluster, b"a")
    milena_cluster.nodes[1].kill()
    assert milena_cluster.schema_registry_url == milena_cluster.nodes[2].schema_registry_url
    produce(milena_cluster, b"b")
    milena_cluster.restart()
    milena_cluster.kill()
    milena_cluster.start()
    assert consume(milena_cluster, 2) == [b"a", b"b"]


def test_the_registry_keeps_its_schemas_and_its_url(milena_broker, milena_registry, tmp_path):
    (tmp_path / "order.avsc").write_text('"string"')
    milena_broker.run("schema", "register", "orders-value", str(tmp_path / "order.avsc"))
    milena_broker.restart()
    assert "orders-value" in milena_broker.run("schema", "list", "--schema-registry", milena_registry)


@pytest.mark.parametrize("milena_settings", [{"broker.rack": "zöne\\1 = 🌍", "auto.create.topics.enable": False}])
def test_settings_arrive_unchanged(milena_broker, milena_settings):
    described = json.loads(milena_broker.run("cluster", "describe", "-o", "json"))
    assert described["brokers"][0]["rack"] == milena_settings["broker.rack"]


def test_the_variables_of_a_real_cluster_are_ignored(monkeypatch, tmp_path):
    monkeypatch.setenv("KAFKA_LOG_DIRS", str(tmp_path / "real"))
    monkeypatch.setenv("MILENA_PROFILE", "real")
    with Broker(parent_dir=tmp_path) as broker:
        broker.run("topic", "create", "orders")
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize(
    ("key", "error"),
    [("num.partitions", MilenaError), ("milena.console.listener", MilenaError), ("listeners", ValueError)],
)
def test_a_bad_setting_is_named_and_leaves_nothing(tmp_path, key, error):
    with pytest.raises(error, match=key):
        Cluster(settings={key: "wrong"}, parent_dir=tmp_path)
    assert os.listdir(tmp_path) == []


def test_a_command_takes_numbers_and_paths(milena_broker: Broker, tmp_path: Path) -> None:
    milena_broker.run("topic", "create", "orders", "-p", 3)
    with pytest.raises(MilenaError, match="-p 2 --file .*missing"):
        milena_broker.run("produce", "orders", "-p", 2, "--file", tmp_path / "missing")


def test_the_data_stays_in_a_folder_with_a_comma(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    parent = tmp_path / "a,b"
    parent.mkdir()
    monkeypatch.chdir(tmp_path)
    with Broker(parent_dir=parent) as broker:
        produce(broker, b"a")
        broker.restart()
        assert (broker.nodes[1].data_dir / "orders-0").is_dir()
    assert list(tmp_path.rglob("*")) == [parent]


def test_a_misspelt_setting_gets_one_warning() -> None:
    with pytest.warns(UserWarning, match="num.partitons, did you mean num.partitions") as caught:
        Cluster(settings={"num.partitons": 3, "log.retention.hours": 1}).close()
    assert len(caught) == 1


def test_a_broker_does_not_advertise_another(milena_broker: Broker) -> None:
    with pytest.raises(MilenaError, match="another broker"):
        Broker(settings={"advertised.listeners": f"PLAINTEXT://{milena_broker.bootstrap_servers}"})


def test_a_cluster_outlives_its_last_reference(tmp_path):
    data_dir = Broker(parent_dir=tmp_path).nodes[1].data_dir
    gc.collect()
    assert data_dir.exists()


def test_a_command_keeps_its_line_ends(milena_broker):
    produce(milena_broker, b"a\r\nb")
    assert milena_broker.run("consume", "orders", "--from", "beginning", "--exit") == "a\r\nb\n"


def test_the_audit_log_cannot_fill_the_pipe_of_the_addresses():
    with pytest.raises(MilenaError, match="to a file"):
        Broker(settings={"milena.audit.log": "stdout"})


def test_a_node_outlives_the_thread_that_started_it(milena_broker):
    thread = threading.Thread(target=milena_broker.restart)
    thread.start()
    thread.join()
    produce(milena_broker, b"a")


KILLED_TEST = """
import os, pathlib

def test_killed(milena_cluster):
    pathlib.Path("pids").write_text(" ".join(str(node.pid) for node in milena_cluster.nodes.values()))
    os.kill(os.getpid(), 9)
"""


@pytest.mark.parametrize("workers", ["0", "1"])
def test_the_nodes_end_when_pytest_is_killed(tmp_path, workers):
    (tmp_path / "test_killed.py").write_text(KILLED_TEST)
    subprocess.run([sys.executable, "-m", "pytest", "-n", workers, "--basetemp=data"], cwd=tmp_path, timeout=120)
    pids = [int(pid) for pid in (tmp_path / "pids").read_text().split()]
    assert len(pids) == 3
    deadline = time.monotonic() + 60
    while any(map(is_running, pids)):
        assert time.monotonic() < deadline
        time.sleep(0.05)
