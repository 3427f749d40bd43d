"""The fixtures, which pytest loads through the package's entry point."""

from collections.abc import Iterator

import pytest

from milena import Broker, Cluster, Settings


@pytest.fixture
def milena_settings() -> Settings:
    """The nodes' settings. Override or parametrize this fixture to change them."""
    return {}


@pytest.fixture
def milena_broker(milena_settings: Settings, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    """A new Kafka-compatible broker."""
    with Broker(settings=milena_settings, parent_dir=tmp_path_factory.getbasetemp()) as broker:
        yield broker


@pytest.fixture
def milena_cluster(milena_settings: Settings, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A new cluster of three nodes."""
    with Cluster(settings=milena_settings, parent_dir=tmp_path_factory.getbasetemp()) as cluster:
        yield cluster


@pytest.fixture
def milena_registry(milena_broker: Broker) -> str:
    """The URL of the schema registry of `milena_broker`."""
    return milena_broker.schema_registry_url
