#!/usr/bin/env python3
"""Measures the peak memory of `cargo build --release -j2` on Linux.

Other arguments are passed to cargo. Only the crates that cargo compiles are measured, so first run
`cargo clean --release --package botmesh-cluster`, or pass an empty `--target-dir`.
"""

import argparse
import contextlib
import resource
import subprocess
import sys
import time
from pathlib import Path

REPO = Path(__file__).resolve().parent.parent
KIB_PER_GIB = 1 << 20
DEFAULT_PROFILE = ("opt-level=3", "lto=false", "codegen-units=16")


def read_field(pid: int, file: str, name: str) -> int:
    """Return a number from a file in /proc, or 0 if the process has exited."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for line in Path(f"/proc/{pid}/{file}").read_text().splitlines():
            if line.startswith(f"{name}:"):
                return int(line.split()[1])
    return 0


def tree_pss(root: int) -> int:
    """Return the proportional set size of a process and its descendants, in KiB."""
    pids = (int(path.name) for path in Path("/proc").glob("[0-9]*"))
    parents = {pid: read_field(pid, "status", "PPid") for pid in pids}
    total, generation = 0, {root}
    while generation:
        total += sum(read_field(pid, "smaps_rollup", "Pss") for pid in generation)
        generation = {pid for pid, parent in parents.items() if parent in generation}
    return total


def main() -> None:
    """Run the build, and print its peaks."""
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument(
        "--default-profile",
        action="store_true",
        help="use Cargo's default release settings (overrides for dependencies still apply)",
    )
    options, extra = parser.parse_known_args()
    command = ["cargo", "build", "--release", "-j2", *extra]
    if options.default_profile:
        command += [f"--config=profile.release.{setting}" for setting in DEFAULT_PROFILE]
    began, peak = time.monotonic(), 0
    with subprocess.Popen(command, cwd=REPO) as build:
        while build.poll() is None:
            peak = max(peak, tree_pss(build.pid))
            time.sleep(0.5)
    if build.returncode:
        sys.exit(f"the build failed with status {build.returncode}")
    largest = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss
    print(f"largest process (RSS): {largest / KIB_PER_GIB:.2f} GiB")
    print(f"all processes (PSS): {peak / KIB_PER_GIB:.2f} GiB")
    print(f"time: {time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    main()
