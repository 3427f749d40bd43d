"""Finds and runs the `milena` program."""

import os
import shlex
import subprocess
from importlib import metadata
from pathlib import Path

TIMEOUT_SECONDS = 60

Argument = str | int | float | os.PathLike[str]


class MilenaError(Exception):
    """A node or a command has failed. The message has its output."""


def find_binary() -> Path:
    """The program in `MILENA_BINARY`, or else the one that was installed with this package."""
    if chosen := os.environ.get("MILENA_BINARY"):
        return Path(chosen)
    files = (file for package in metadata.distributions(name="milena") for file in package.files or [])
    recorded = [Path(file.locate()) for file in files if file.name == "milena"]
    # `pip install --target` moves the program after it has recorded it.
    for path in [Path(__file__).parent.parent / "bin" / "milena", *recorded]:
        if path.is_file():
            return path.resolve()
    raise MilenaError("the milena program is missing: install the wheel, or set MILENA_BINARY")


def environment() -> dict[str, str]:
    """Leaves out the variables that configure the application's real cluster."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("KAFKA_", "MILENA_")) or name == "MILENA_LOG"
    }


def as_text(value: Argument) -> str:
    """An argument or a setting, as the program reads it."""
    if isinstance(value, bool):
        return str(value).lower()
    return os.fsdecode(value) if isinstance(value, bytes | os.PathLike) else str(value)


def run(*arguments: Argument, input: str = "", servers: str = "") -> str:
    """Runs a command and returns its standard output."""
    words = [as_text(argument) for argument in arguments]
    try:
        result = subprocess.run(
            [find_binary(), *words],
            input=input.encode(),
            capture_output=True,
            env=environment() | {"MILENA_BOOTSTRAP_SERVERS": servers},
            timeout=TIMEOUT_SECONDS,
            check=True,
        )
    except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
        output = (error.stdout or b"") + (error.stderr or b"")
        what = "timed out" if isinstance(error, subprocess.TimeoutExpired) else f"exited with {error.returncode}"
        raise MilenaError(f"milena {shlex.join(words)} {what}:\n{output.decode(errors='replace')}") from None
    return result.stdout.decode(errors="replace")
