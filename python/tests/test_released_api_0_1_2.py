"""Tests written against the additions to the module in commit 365c4c78.

They must keep passing: if a change breaks one, fix the change and not this file.
"""

import pytest

from milena import Broker, Cluster


def test_a_command_takes_numbers_and_paths(milena_broker, tmp_path):
    records = tmp_path / "records"
    records.write_text("apples")

    milena_broker.run("topic", "create", "orders", "-p", 3)
    milena_broker.run("produce", "orders", "-p", 2, "--file", records)

    assert milena_broker.run("consume", "orders:2", "--from", "beginning", "-c", 1) == "apples\n"


def test_a_setting_takes_a_path(tmp_path):
    audit_log = tmp_path / "audit.log"

    with Broker(settings={"milena.audit.log": audit_log}) as broker:
        broker.run("topic", "create", "orders")

    assert "orders" in audit_log.read_text()


def test_the_parent_directory_may_have_a_comma(tmp_path):
    parent = tmp_path / "a,b"
    parent.mkdir()

    with Broker(parent_dir=parent) as broker:
        data_dir = broker.nodes[1].data_dir
        assert data_dir.is_relative_to(parent)
        assert (data_dir / "meta.properties").is_file()


def test_an_unknown_setting_is_a_user_warning():
    with pytest.warns(UserWarning, match="num.partitons"):
        Cluster(nodes=1, settings={"num.partitons": 3}).close()
