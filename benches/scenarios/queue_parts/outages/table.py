"""The full form: a row for each fault of each system."""

import contextlib
import time
from pathlib import Path

from .setups import DOWN_AFTER_S, Setup
from .trial import Fault, trial
from .workload import Workload

# The longest wait for new jobs to run after a fault.
RECOVERY_S = 40
# A worker is done after this time without a job. It is more than Sidekiq's scheduler sleeps, and
# than the store needs to list an element as in doubt.
QUIET_S = 12
AWAY_S = 15

FAULTS = {
    "none": Fault("none", lambda _: contextlib.nullcontext(), 5),
    "servers-5": Fault("all servers down for 5 s", lambda it: it.servers_down(), 5),
    "servers-30": Fault("all servers down for 30 s", lambda it: it.servers_down(), 30),
    "followers-5": Fault("both followers down for 5 s", lambda it: it.followers_down(), 5),
    "followers-30": Fault("both followers down for 30 s", lambda it: it.followers_down(), 30),
    "killed": Fault("load balancer killed", lambda it: it.killed(), AWAY_S),
    "cut-off": Fault("load balancer cut off", lambda it: it.cut_off(), AWAY_S),
    "stopped": Fault("load balancer stopped", lambda it: it.stopped(), AWAY_S),
    "restarted": Fault("load balancer restarted", lambda it: it.restarted(), 5),
}

METHOD = f"""\
Each cell has the longest time in which no job ran, and those of these counts that are not zero:

- **lost:** jobs that were acknowledged, never ran, and are stored nowhere.
- **in doubt:** jobs that never ran, and that `INDOUBT LIST` shows.
- **held:** jobs that had not run by the end, but are still in the library's keys.
- **doubled:** jobs that ran more than once.
- **ended:** exits of the worker. It is started again once the fault is over.

Each library has default settings, one producer and one worker, and finds its server by Sentinel.
Laravel, with phpredis, needs a small connector for that; its idle worker sleeps for 3 s. A producer
makes two calls per second, for jobs of 50 ms: single, in bulk and scheduled. It does not repeat a
call that has failed. When the fault begins, each worker is busy with a backlog.

The store has three servers and two load balancers. Valkey has three servers with
`appendfsync always`, and three sentinels with `down-after` {DOWN_AFTER_S} s. Servers go down by
`kill -9`, while load balancers and sentinels stay. A fault of a load balancer hits the one that
the sentinels name, and at Valkey the primary. That node is back after {AWAY_S} s, or at once in a
restart. Valkey is stopped and restarted by SIGTERM. Clients still reach a node that is cut off.
"""


def measure(system: type[Setup], fault: Fault, names: list[str], logs: Path) -> list[str]:
    """A cell for each library."""
    with trial(system, names, logs) as run:
        workloads = run.workloads
        began = run.suffer(fault)
        healed = time.monotonic()
        run.play(RECOVERY_S, lambda: all(it.works_since(healed) for it in workloads))
        run.play(3)
        run.plan(0)
        ended = time.monotonic()
        is_back = {it.name: it.works_since(healed) for it in workloads}

        def is_done(workload: Workload) -> bool:
            is_quiet = time.monotonic() > max(ended, workload.last_run()) + QUIET_S
            return is_quiet or not (workload.unanswered or workload.missing())

        run.expect("the end", is_done)
        cells = []
        for workload in workloads:
            missing = run.missing(workload)
            (logs / f"{workload.name}-missing.log").write_text(f"{missing}\n")
            counts = {
                "lost": len(missing.lost),
                "in doubt": len(missing.in_doubt),
                "held": len(missing.held),
                "doubled": sum(runs > 1 for runs in workload.done().values()),
                "ended": workload.workers_ended,
            }
            pause = f"{workload.longest_pause(began, ended):.1f} s"
            parts = [pause if is_back[workload.name] else f"{pause}, not back"]
            parts += [f"{count} {what}" for what, count in counts.items() if count]
            cells.append(", ".join(parts))
        return cells
