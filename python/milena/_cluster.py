"""The nodes of a cluster, with their directory."""

import atexit
import base64
import os
import re
import tempfile
import warnings
from contextlib import ExitStack
from pathlib import Path
from typing import TypeVar

from milena._binary import Argument, run
from milena._node import Node, Settings

_MAX_NODES = 9
# The node's warning, without the place in the generated file.
_UNKNOWN_SETTING = re.compile(r"(unknown configuration .*?) \(.*, line \d+\)(.*)")
_Self = TypeVar("_Self", bound="Cluster")


class Cluster:
    """A running cluster. Its nodes end with `close`, at the end of a `with` block, or with this process.

    The `settings` have the keys of `server.properties`. The data goes to a temporary folder in `parent_dir`.
    """

    def __init__(self, nodes: int = 3, *, settings: Settings | None = None, parent_dir: Path | None = None) -> None:
        if not 1 <= nodes <= _MAX_NODES:
            raise ValueError(f"a cluster has 1 to {_MAX_NODES} nodes, not {nodes}")
        with ExitStack() as resources:
            directory = resources.enter_context(tempfile.TemporaryDirectory(prefix="milena-", dir=parent_dir))
            self.nodes = {id: Node(id, Path(directory).resolve(), resources) for id in range(1, nodes + 1)}
            voters = ",".join(f"{id}@{node._controller}" for id, node in self.nodes.items())
            # The first byte keeps the id from looking like an option.
            cluster_id = base64.urlsafe_b64encode(b"m" + os.urandom(15)).decode().rstrip("=")
            for node in self.nodes.values():
                node._format(cluster_id, voters, {**_replication(nodes), **(settings or {})})
            self.start()

            # A filter may turn the warning into an exception, which must end the nodes.
            for problem, suggestion in _UNKNOWN_SETTING.findall(self.nodes[1].log):
                warnings.warn(f"milena: {problem}{suggestion}", stacklevel=2)
            self._resources = resources.pop_all()
        # This also keeps the directory from the garbage collector, if the caller keeps only an address.
        atexit.register(self.close)

    @property
    def bootstrap_servers(self) -> str:
        """The addresses of all nodes, separated by commas."""
        return ",".join(node.address for node in self.nodes.values())

    @property
    def schema_registry_url(self) -> str:
        """The schema registry of the first running node."""
        return next((node for node in self.nodes.values() if node.pid), self.nodes[1]).schema_registry_url

    def run(self, *arguments: Argument, input: str = "") -> str:
        """Runs a `milena` command on this cluster, such as `run("topic", "create", "orders")`. Returns its output."""
        return run(*arguments, input=input, servers=self.bootstrap_servers)

    def start(self) -> None:
        """Starts all stopped nodes together, and waits until they serve clients."""
        stopped = [node for node in self.nodes.values() if node.pid is None]
        for node in stopped:
            node._launch()
        for node in stopped:
            node._wait_until_ready()

    def kill(self) -> None:
        """Ends all nodes with SIGKILL. Their data stays."""
        for node in self.nodes.values():
            node.kill()

    def restart(self) -> None:
        """Starts the stopped nodes, and then restarts the others in turn."""
        running = [node for node in self.nodes.values() if node.pid]
        self.start()
        for node in running:
            node.restart()

    def close(self) -> None:
        """Kills the nodes and deletes their data."""
        atexit.unregister(self.close)
        self._resources.close()

    def __enter__(self: _Self) -> _Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class Broker(Cluster):
    """A running cluster of one node."""

    def __init__(self, *, settings: Settings | None = None, parent_dir: Path | None = None) -> None:
        super().__init__(1, settings=settings, parent_dir=parent_dir)

    def stop(self) -> None:
        """Shuts the node down cleanly. Its data stays."""
        self.nodes[1].stop()


def _replication(nodes: int) -> Settings:
    """Up to three replicas, of which one may be down."""
    factor = min(nodes, 3)
    of_three: Settings = {"default.replication.factor": 3, "min.insync.replicas": 2} if nodes >= 3 else {}
    return {
        "offsets.topic.replication.factor": factor,
        "transaction.state.log.replication.factor": factor,
        "share.coordinator.state.topic.replication.factor": factor,
        **of_three,
    }
