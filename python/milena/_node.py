"""One node, in a process of its own."""

import selectors
import socket
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from milena._binary import TIMEOUT_SECONDS, Argument, MilenaError, as_text, environment, find_binary, run

Settings = Mapping[str, Argument]


class Node:
    """A broker and controller. It keeps its data and its ports when it restarts."""

    def __init__(self, id: int, directory: Path, resources: ExitStack) -> None:
        self.id = id
        self.address = _reserve_port(resources)
        self.schema_registry_url = f"http://{_reserve_port(resources)}"
        self.data_dir = directory / f"node-{id}"
        self._log_dir = _without_commas(directory, resources) / self.data_dir.name
        self._controller = _reserve_port(resources)
        self._config = directory / f"node-{id}.properties"
        self._log = directory / f"node-{id}.log"
        self._process: subprocess.Popen[bytes] | None = None
        resources.callback(self.kill)

    @property
    def pid(self) -> int | None:
        """The process id, while the node runs."""
        return self._process.pid if self._process and self._process.poll() is None else None

    @property
    def log(self) -> str:
        """The output of all its runs."""
        return self._log.read_text(encoding="utf-8", errors="replace")

    def start(self) -> None:
        """Starts a stopped node, and waits until it serves clients. That needs a majority of the nodes."""
        if self.pid is None:
            self._launch()
            self._wait_until_ready()

    def stop(self) -> None:
        """Shuts the node down cleanly. That needs a majority of the nodes."""
        if self._process is None:
            return
        self._process.terminate()
        try:
            if self._process.wait(TIMEOUT_SECONDS) != 0:
                raise self._error("has failed")
        except subprocess.TimeoutExpired:
            raise self._error(f"has not stopped within {TIMEOUT_SECONDS} s") from None
        finally:
            self.kill()

    def kill(self) -> None:
        """Ends the node with SIGKILL, as a crash does."""
        if self._process is not None:
            with self._process:
                self._process.kill()
            self._process = None

    def restart(self) -> None:
        """Stops the node if it runs, and starts it."""
        self.stop()
        self.start()

    def _format(self, cluster_id: str, voters: str, shared: Settings) -> None:
        own: Settings = {
            "node.id": self.id,
            "process.roles": "broker,controller",
            "listeners": f"PLAINTEXT://{self.address},CONTROLLER://{self._controller}",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": voters,
            "log.dirs": self._log_dir,
            "milena.registry.listener": self.schema_registry_url,
        }
        if taken := sorted(own.keys() & shared.keys()):
            raise ValueError(f"these settings are chosen for each node: {', '.join(taken)}")
        self._config.write_text("".join(f"{_escape(k)}={_escape(v)}\n" for k, v in {**own, **shared}.items()))
        run("storage", "format", "--config", str(self._config), "--cluster-id", cluster_id)

    def _launch(self) -> None:
        self.kill()
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                [find_binary(), "start", "--ephemeral", "--config", self._config],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                env=environment(),
                # Ctrl-C in a debugger must not stop the node.
                start_new_session=True,
            )

    def _wait_until_ready(self) -> None:
        assert self._process and self._process.stdout
        with selectors.DefaultSelector() as selector:
            selector.register(self._process.stdout, selectors.EVENT_READ)
            has_output = selector.select(TIMEOUT_SECONDS)
        if not has_output or not self._process.stdout.readline():
            self.kill()
            raise self._error("has failed to start" if has_output else f"is not ready after {TIMEOUT_SECONDS} s")

    def _error(self, what: str) -> MilenaError:
        return MilenaError("\n".join([f"node {self.id} {what}:", *self.log.splitlines()[-20:]]))


def _without_commas(directory: Path, resources: ExitStack) -> Path:
    """The directory, or a link to it if `log.dirs` would split its path."""
    if "," not in str(directory):
        return directory

    parent = "/tmp" if "," in tempfile.gettempdir() else None
    link = Path(resources.enter_context(tempfile.TemporaryDirectory(prefix="milena-", dir=parent))) / "data"
    link.symlink_to(directory)
    return link


def _reserve_port(resources: ExitStack) -> str:
    """Linux lets a node listen on a port that stays bound here, and gives it to nobody else while the node is down."""
    holder = resources.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    address = f"127.0.0.1:{holder.getsockname()[1]}"
    if sys.platform != "linux":
        holder.close()
    return address


def _escape(value: Argument) -> str:
    """The value in the syntax of Java's properties."""
    units = memoryview(as_text(value).encode("utf-16")).cast("H")[1:]
    return "".join(chr(unit) if 32 < unit < 127 and unit != ord("\\") else f"\\u{unit:04x}" for unit in units)
