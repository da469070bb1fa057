#!/usr/bin/env python3
"""Compares the message throughput of two botmesh binaries.

Each round runs `bench turns --messages` with both binaries, in alternating order. The result is
the median ratio within a round, which a slow change in the machine's load does not affect.
"""

import argparse
import json
import statistics
import subprocess
import tempfile
from pathlib import Path

METRICS = ("messages_through_leader", "cpu_per_message_all")


def measure(binary: Path, seconds: int) -> dict[str, float]:
    """Run the benchmark once, and return its metrics."""
    with tempfile.TemporaryDirectory() as directory:
        report = Path(directory, "report.json")
        options = ["--messages", "--seconds", str(seconds), "--json", str(report)]
        command = [str(binary.resolve()), "bench", "turns", *options]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        figures = json.loads(report.read_text())["figures"]
    return {metric: figures[metric]["p50"] for metric in METRICS}


def main() -> None:
    """Print the comparison."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("before", type=Path)
    parser.add_argument("after", type=Path)
    parser.add_argument("--rounds", type=int, default=20, help="default: 20")
    parser.add_argument("--seconds", type=int, default=3, help="per measurement; default: 3")
    args = parser.parse_args()
    if args.rounds < 2:
        parser.error("--rounds must be at least 2")

    before: list[dict[str, float]] = []
    after: list[dict[str, float]] = []
    sides = [(args.before, before), (args.after, after)]
    for _ in range(args.rounds):
        for binary, results in sides:
            results.append(measure(binary, args.seconds))
        sides.reverse()

    for metric in METRICS:
        old, new = ([result[metric] for result in results] for results in (before, after))
        low, median, high = statistics.quantiles([b / a for a, b in zip(old, new)])
        print(
            f"{metric}: {statistics.median(old):.0f} before, {statistics.median(new):.0f} after, "
            f"ratio {median:.3f} (quartiles {low:.3f} to {high:.3f})"
        )


if __name__ == "__main__":
    main()
