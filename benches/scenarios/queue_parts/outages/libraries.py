"""The libraries, and their programs in tests/clients/outages.

A producer reads orders, one per line, and answers each with `acknowledged` or `failed`:

plain JOB       enqueues one job
bulk JOB...     enqueues these with the library's call for many
scheduled JOB   enqueues one that is due in two seconds

A job sleeps for 50 ms, and then its worker prints `did JOB`. Other lines are the libraries' logs.
"""

import os
from typing import NamedTuple

from ..systems import ROOT

HOME = ROOT / "target/clients"
PYTHON = f"{HOME}/python/bin/python"
ENVIRONMENT = {"NODE_PATH": f"{HOME}/node_modules", "PYTHONDONTWRITEBYTECODE": "1"}


class Library(NamedTuple):
    title: str
    # Its name for tests/clients/install.
    needs: str
    producer: list[str]
    worker: list[str]
    # How many jobs its worker performs at once by default.
    at_once: int
    # The keys of the jobs that no worker has taken yet.
    queues: list[str]
    database: int = 0
    # The prefix of a job's own hash, if queues hold only its id.
    job_prefix: str | None = None


GEMS_7 = ["env", f"GEM_HOME={HOME}/sidekiq-7/usr/share/rubygems-integration/all"]
SIDEKIQ = ["--require", "./with_sidekiq.rb"]
LARAVEL = ["php", "-d", f"include_path={HOME}/laravel/usr/share/php", "with_laravel.php"]
LIBRARIES = {
    "sidekiq-6": Library(
        "Sidekiq 6",
        "sidekiq",
        ["ruby", "with_sidekiq.rb"],
        ["sidekiq", *SIDEKIQ],
        10,
        ["queue:default", "schedule"],
        # Sidekiq 7 has the same keys.
        database=1,
    ),
    "sidekiq-7": Library(
        "Sidekiq 7",
        "sidekiq-7",
        [*GEMS_7, "ruby", "with_sidekiq.rb"],
        [*GEMS_7, f"{HOME}/sidekiq-7/usr/bin/sidekiq", *SIDEKIQ],
        5,
        ["queue:default", "schedule"],
    ),
    "bullmq": Library(
        "BullMQ",
        "node",
        ["node", "with_bullmq.js"],
        ["node", "with_bullmq.js", "work"],
        1,
        ["bull:jobs:wait", "bull:jobs:delayed"],
        job_prefix="bull:jobs:",
    ),
    "celery": Library(
        "Celery",
        "python",
        [PYTHON, "with_celery.py"],
        [PYTHON, "-m", "celery", "--quiet", "--app=with_celery", "worker"],
        os.cpu_count() or 1,
        ["celery"],
    ),
    "rq": Library(
        "RQ",
        "python",
        [PYTHON, "with_rq.py"],
        [f"{HOME}/python/bin/rq", "worker", "--with-scheduler", "--config=with_rq"],
        1,
        ["rq:queue:default", "rq:scheduled:default"],
        job_prefix="rq:job:",
    ),
    "laravel": Library(
        "Laravel",
        "laravel",
        LARAVEL,
        [*LARAVEL, "work"],
        1,
        ["queues:default", "queues:default:delayed"],
    ),
}
