"""What all workers in Python share. bench.py describes how they are driven."""

import asyncio
import inspect
import json
import sys
from collections.abc import Callable
from types import SimpleNamespace

Trial = Callable[[str], object]

settings = SimpleNamespace(**json.loads(sys.argv[1]))


def serve(*sides: Callable[[], object]) -> None:
    """Sets up the side that the settings name, and runs its trials. Either step may be async."""
    set_up = next(side for side in sides if side.__name__ == settings.side)
    with asyncio.Runner() as runner:

        def finish(result: object) -> object:
            return runner.get_loop().run_until_complete(result) if inspect.iscoroutine(result) else result

        run_trial = finish(set_up())
        print('"ready"', flush=True)
        for line in sys.stdin:
            print(json.dumps(finish(run_trial(line.strip()))), flush=True)
