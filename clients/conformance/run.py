"""Checks a handler program against a real node. README.md specifies the bot that it must be."""

from __future__ import annotations

import argparse
import signal
import sys
import time
import traceback
from contextlib import closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "python"))

import check_failures
import check_operations
import check_requests
from rig import Rig

CHECKS = {
    name.removeprefix("check_"): check
    for module in (check_requests, check_operations, check_failures)
    for name, check in vars(module).items()
    if name.startswith("check_")
}


def main() -> int:
    """Runs the checks, and returns 0 if all of them pass."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", help="the botmesh program [default: BOTMESH_BINARY or PATH]")
    parser.add_argument("--only", action="append", choices=CHECKS, metavar="CHECK")
    parser.add_argument("--timeout", type=float, default=60, help="seconds for one wait [60]")
    parser.add_argument("command", nargs="+", help="the handler's command, after --")
    arguments = parser.parse_args()
    if not __debug__:
        parser.error("the checks are assertions: run Python without -O and PYTHONOPTIMIZE")

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # Ends the node and the handler too.
    names, failed = arguments.only or list(CHECKS), 0
    rig = None
    try:
        for name in names:
            rig = rig or Rig(arguments.command, arguments.binary, arguments.timeout)
            started = time.monotonic()
            try:
                rig.begin(name)
                CHECKS[name](rig)
                print(f"ok      {name} ({time.monotonic() - started:.1f} s)", flush=True)
            except Exception:
                failed += 1
                print(f"FAILED  {name}\n{traceback.format_exc()}{rig.logs()}", flush=True)
                # The failed check may have left a process dead or a turn running.
                with closing(rig):
                    rig = None
    finally:
        if rig:
            rig.close()
    print(f"{len(names) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
