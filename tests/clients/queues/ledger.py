"""What the programs in Python tell ../run_queues."""

import itertools
import os
import time

URL = os.environ["REDIS_URL"]


def say(*words):
    # In one write, and past the logs into which workers redirect `print`.
    os.write(1, f"{' '.join(map(str, words))}\n".encode())


def rounds():
    for number in itertools.count():
        if os.path.exists(os.environ["UNTIL"]):
            return
        yield number
        say("round")
        time.sleep(0.02)


def check(found, right):
    if found != right:
        raise AssertionError(f"{found!r} in place of {right!r}")
