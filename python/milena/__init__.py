"""A Kafka-compatible broker or cluster for tests, on free ports of this machine."""

from milena._binary import MilenaError, find_binary
from milena._cluster import Broker, Cluster
from milena._node import Node, Settings

__all__ = ["Broker", "Cluster", "MilenaError", "Node", "Settings", "find_binary"]
