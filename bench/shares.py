"""What a server spends its time on: perf's samples, summed by system call and by kind of work outside the kernel."""

import re
import subprocess
from collections import Counter

SYSTEM_CALL = re.compile(r"__(?:x64|arm64)_sys_([a-z_]+)")
# Kinds of work outside the kernel, by the function that was running.
WORK = {
    "checksum": re.compile(r"crc", re.I),
    "codec": re.compile(r"lz4|zstd|zlib|flate|snap::|HUF_|FSE_|HIST_|xxh|twox", re.I),
    "copies": re.compile(r"memmove|memcpy|memset"),
}


def recorder(pid: int, samples: str) -> tuple[str, ...]:
    """What stands before a command, so that a process is sampled into a file while it runs."""
    options = "--quiet --no-buildid --no-bpf-event --clockid monotonic -g -F 1999"
    return ("perf", "record", *options.split(), "-p", str(pid), "-o", samples, "--")


def read(samples: str, begun_s: float, window_s: float) -> dict[str, int]:
    """Per cent of the time within a window by what it was spent on, the most first."""
    script = ["perf", "script", "--no-inline", "-F", "comm,ip,sym", "-i", samples, "--time", f"{begun_s:.6f},{begun_s + window_s:.6f}"]
    text = subprocess.run(script, stdout=subprocess.PIPE, text=True, check=True).stdout
    stacks = (sample.strip().partition("\n") for sample in text.split("\n\n"))
    counts = Counter(kind(stack) for _thread, _, stack in stacks if stack)
    return {name: round(100 * count / counts.total()) for name, count in counts.most_common()}


def kind(stack: str) -> str:
    """What one sample counts for. Each line of its stack is an address and a function, the running one first."""
    if call := SYSTEM_CALL.search(stack):
        return f"`{call[1]}`"
    running = stack.splitlines()[0].strip()
    if running.startswith("ffff"):
        return "other kernel"
    return next((name for name, pattern in WORK.items() if pattern.search(running)), "own code")
