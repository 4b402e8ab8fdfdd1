"""What the programs in Python share.

benches/scenarios/queue_parts/outages/libraries.py has the orders.
"""

import os
import sys
import time
import traceback

SENTINELS = [(it.split(":")[0], int(it.split(":")[1])) for it in os.environ["SENTINELS"].split()]


def perform(job):
    time.sleep(0.05)
    # In one write, and past the logs into which workers redirect `print`.
    os.write(1, f"did {job}\n".encode())


def obey(**kinds):
    for line in sys.stdin:
        kind, *jobs = line.split()
        try:
            kinds[kind](*jobs)
        except Exception as error:
            print(*traceback.format_exception_only(error), "failed", sep="", flush=True)
        else:
            print("acknowledged", flush=True)
