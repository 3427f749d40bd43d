#!/usr/bin/env python3
"""Keeps one Milena under mixed load for long, and prints what it holds, so that growth shows.

A producer and its consumers stay all the time, on a topic that is rolled, compacted and cut. Beside them others come and go.
"""

import argparse
import os
import re
import subprocess
import tempfile
import time
from pathlib import Path

ADDR = "127.0.0.1:19392"
# What clients leave behind is kept for days; here for a minute, so that its end is part of the run.
SETTINGS = [
    "connections.max.idle.ms=86400000",  # kbench checks the logs at its end, over a connection of its beginning
    "log.retention.check.interval.ms=10000",
    "log.segment.delete.delay.ms=1000",
    "offsets.retention.check.interval.ms=10000",
    "offsets.retention.minutes=1",
    "producer.id.expiration.check.interval.ms=10000",
    "producer.id.expiration.ms=60000",
    "transaction.remove.expired.transaction.cleanup.interval.ms=10000",
    "transactional.id.expiration.ms=60000",
]
STAYS = (
    "mix --connections 1 --spread 4 --partitions 4 --records 4 --keys 5000 --rate 1000 --fanout 2 --config segment.bytes=4194304"
    " --config cleanup.policy=compact,delete --config retention.bytes=33554432 --config min.compaction.lag.ms=30000"
)
COME_AND_GO = [
    "transact --connections 4 --records 10 --record-bytes 100 --rate 2000 --duration 10",
    "groups --groups 20 --rebalance-ms 4000 --duration 15",
    "mix --records 16 --rate 1000 --idempotent --payload json --codec zstd --idle 50 --silent 200 --duration 15",
    "call --api offset-commit --topic kbench-soak --partitions 12 --connections 4 --duration 0.3",
    "call --api connection --topic kbench-soak --partitions 12 --connections 4 --duration 0.3",
]


def held(pid: int) -> str:
    """MiB that are resident and no file's, open files, threads."""
    status = dict(re.findall(r"(\w+):\s+(\d+)", Path(f"/proc/{pid}/status").read_text()))
    return f"{int(status['RssAnon']) / 1024:.1f} | {len(os.listdir(f'/proc/{pid}/fd'))} | {status['Threads']}"


def soak(kbench: Path, pid: int, seconds: int) -> None:
    """Runs the loads, with one row after each turn of those that come and go."""

    def load(line: str) -> list:
        return [kbench, *line.split(), "--warmup", "0", "--addr", ADDR, "--pid", str(pid)]

    print("| minute | MiB | open files | threads |\n|--:|--:|--:|--:|")
    begun = time.monotonic()
    stays = subprocess.Popen(load(f"{STAYS} --duration {seconds}"), stdout=subprocess.DEVNULL)
    try:
        while stays.poll() is None:
            for line in COME_AND_GO:
                subprocess.run(load(line), stdout=subprocess.DEVNULL, check=True)
            print(f"| {(time.monotonic() - begun) / 60:.0f} | {held(pid)} |", flush=True)
    finally:
        stays.kill()
    if stays.returncode != 0:
        raise SystemExit("the load that stays has failed")


def main() -> None:
    """Reads the command line and starts the server."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--programs", type=Path, default="target/release", help="the folder of milena and kbench")
    parser.add_argument("--minutes", type=int, default=60, help="how long")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="soak-") as folder, open(f"{folder}/log", "w") as log:
        start = [args.programs / "milena", "start", "--data-dir", f"{folder}/data", "--listen", ADDR]
        with subprocess.Popen(start + [f"--override={setting}" for setting in SETTINGS], stdout=log, stderr=log) as server:
            try:
                while "Kafka Server started" not in (said := Path(log.name).read_text()):
                    if server.poll() is not None:
                        raise SystemExit(said)
                    time.sleep(0.1)
                soak(args.programs / "kbench", server.pid, args.minutes * 60)
            finally:
                server.kill()


if __name__ == "__main__":
    main()
