"""The short form, for .ci/release: no acknowledged job is lost unseen, and no worker ends.

The workload leaves out what libraries do by their own design, at Valkey too:

- Sidekiq loses a scheduled job if its connection breaks or times out between the pop and the push.
  So it schedules none here.
- Celery loses a task if its connection breaks between the pop and its note of the task, and RQ's
  worker ends if it breaks during a job, as does its scheduler at any time. So they are idle while a
  fault breaks connections, and schedule nothing then.
"""

import time
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple

from ..connection import Failed
from .setups import Setup, StoreSetup, StoreWithOneBalancer, StoreWithShards
from .trial import PATIENCE_S, Fault, Trial, trial
from .workload import Workload

UNSCHEDULED = ["sidekiq-6", "sidekiq-7"]
FRAGILE = ("celery", "rq")
# Sidekiq 7 gives up on a pop after 5 s and again after 10, and Sidekiq 6 after 7.
OUTAGE_S = 8


class Case(NamedTuple):
    fault: Fault
    idle: tuple[str, ...] = ()
    system: type[StoreSetup] = StoreSetup


def owner_down(setup: Setup) -> AbstractContextManager[None]:
    assert isinstance(setup, StoreWithShards)
    return setup.owner_down()


SERVERS = Fault("all servers down", lambda it: it.servers_down(), OUTAGE_S)
FOLLOWERS = Fault("both followers down", lambda it: it.followers_down(), OUTAGE_S)
CASES = {
    "servers": Case(SERVERS, system=StoreWithOneBalancer),
    "followers": Case(FOLLOWERS, system=StoreWithOneBalancer),
    "followers-two": Case(FOLLOWERS._replace(title="followers down, two load balancers")),
    "cut-off": Case(Fault("load balancer cut off", lambda it: it.cut_off(), OUTAGE_S), FRAGILE),
    "killed": Case(Fault("load balancer killed", lambda it: it.killed(), 3), FRAGILE),
    "stopped": Case(Fault("load balancer stopped", lambda it: it.stopped(), 3), FRAGILE),
    "restarted": Case(Fault("load balancer restarted", lambda it: it.restarted(), 1)),
    "forwarder-killed": Case(
        Fault("forwarding load balancer killed", lambda it: it.killed(), 3),
        FRAGILE,
        StoreWithShards,
    ),
    "owner-down": Case(Fault("databases' shard down", owner_down, OUTAGE_S), (), StoreWithShards),
}


def has_ended(workload: Workload) -> bool:
    return workload.workers_ended > 0 or workload.worker.has_ended()


def require_workers(run: Trial) -> None:
    if ended := [it.name for it in run.workloads if has_ended(it)]:
        raise Failed(f"{', '.join(ended)}: the worker has ended")


def require_jobs(run: Trial) -> None:
    def lost() -> list[str]:
        return sorted(job for it in run.workloads for job in run.missing(it).lost)

    # A job is stored nowhere while it runs, and not yet listed just after its node has died.
    if not run.play(PATIENCE_S, lambda: not lost()):
        raise Failed(f"lost: {', '.join(lost())}")


def check(case: Case, names: list[str], logs: Path) -> list[str]:
    """A cell for each library."""
    with trial(case.system, names, logs, [*UNSCHEDULED, *case.idle]) as run:
        run.suffer(case.fault, case.idle)
        healed = time.monotonic()
        run.plan(1)
        run.expect("new work", lambda it: has_ended(it) or it.works_since(healed))
        require_workers(run)
        run.expect("empty queues", run.has_drained)
        require_jobs(run)
        in_doubt = {it.name: run.missing(it).in_doubt for it in run.workloads}
        for workload in run.workloads:
            if in_doubt[workload.name]:
                run.connect(workload).ask("INDOUBT", "RETURN", "*")
        run.expect("the jobs in doubt", lambda it: not in_doubt[it.name] & it.missing())
        require_workers(run)
        return [
            f"{len(it.done())} ran, {len(in_doubt[it.name])} returned, {len(it.missing())} held"
            for it in run.workloads
        ]
