"""Runs the producers and workers in queues/, and accounts for their jobs. See run_queues."""

import contextlib
import os
import re
import signal
import subprocess
import time
from collections import Counter
from typing import NamedTuple

from harness import HERE, HOME, PATIENCE, PYTHON, Failed


class Library(NamedTuple):
    needs: str
    producer: list
    # Each of the workers has another load balancer.
    worker: list = []
    # The lines of its log that are no errors.
    usual: str = ""
    workers: int = 2


LIBRARIES = {
    "sidekiq": Library(
        "sidekiq",
        ["ruby", "with_sidekiq.rb"],
        ["sidekiq", "--require", "./with_sidekiq.rb"],
        r".* INFO: .*|.* WARN: (.*Job raised exception.*FailsOnce.*|RuntimeError: planned|)"
        # Its advice on a slow machine.
        r"|.* WARN: +Your Redis network connection is performing extremely poorly\."
        r"| *(Last RTT readings|Ensure Redis is running|If these values are|CPU overloaded).*",
    ),
    "bullmq": Library("node", ["node", "with_bullmq.js"], ["node", "with_bullmq.js", "work"]),
    "celery": Library(
        "python",
        [PYTHON, "with_celery.py"],
        [PYTHON, "-m", "celery", "--quiet", "--app=with_celery", "worker", "--hostname={name}"],
        r"worker: Warm shutdown.*",
    ),
    "rq": Library(
        "python",
        [PYTHON, "with_rq.py"],
        [PYTHON.with_name("rq"), "worker", "--with-scheduler", "--url={url}"]
        + ["--log-format=%(levelname)s %(message)s"],
        r"INFO .*",
    ),
    "socket.io": Library("node", ["node", "with_socket_io.js"]),
    "group": Library("python", [PYTHON, "with_group.py"], [PYTHON, "with_group.py", "{name}"]),
    "limits": Library("python", [PYTHON, "with_limits.py"]),
}


class Process:
    """A producer or a worker, and what it has printed."""

    def __init__(self, name, command, usual, folder, addresses):
        self.name, self.usual = name, re.compile(usual)
        self.said = {"expect": Counter(), "did": Counter(), "round": Counter()}
        self.unfinished_line = ""
        url, other = (f"redis://{address}" for address in addresses)
        environment = {
            **os.environ,
            "REDIS_URL": url,
            "OTHER_URL": other,
            "UNTIL": str(folder / "end"),
            "NODE_PATH": str(HOME / "node_modules"),
            "PYTHONDONTWRITEBYTECODE": "1",
            "PYTHONWARNINGS": "ignore:You're running the worker with superuser",
        }
        words = [word.format(name=name, url=url) for word in command[1:]]
        with open(folder / name, "ab") as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            # The clients are many, and must leave the processors to the servers.
            self.child = subprocess.Popen(
                ["nice", "-n", "5", command[0], *words],
                cwd=HERE / "queues",
                env=environment,
                process_group=0,
                **streams,
            )
        self.output = open(folder / name, errors="backslashreplace")

    def read(self):
        code = self.child.poll()
        *lines, self.unfinished_line = (self.unfinished_line + self.output.read()).split("\n")
        for number, line in enumerate(lines):
            kind, _, what = line.partition(" ")
            if kind in self.said:
                self.said[kind][what] += 1
            elif line and not self.usual.fullmatch(line):
                # The rest of a backtrace.
                time.sleep(0.5)
                text = "\n".join([*lines[number:], self.unfinished_line]) + self.output.read()
                raise Failed(f"{self.name} has printed\n{text[:6000]}")
        if code:
            raise Failed(f"{self.name} has ended with exit code {code}")

    def close(self):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.child.pid, signal.SIGKILL)
        self.child.wait()
        self.output.close()


class Run:
    """The processes of one library."""

    def __init__(self, name, library, stack, folder, addresses):
        """Each of the two `addresses` is a URL without `redis://`."""

        def start(role, command, addresses):
            process = Process(f"{name}-{role}", command, library.usual, folder, addresses)
            return stack.enter_context(contextlib.closing(process))

        self.name = name
        self.producer = start("producer", library.producer, addresses)
        self.workers = []
        if library.worker:
            self.workers.append(start("worker-1", library.worker, addresses))
        if library.worker and library.workers > 1:
            self.workers.append(start("worker-2", library.worker, addresses[::-1]))
        self.processes = [self.producer, *self.workers]

    def said(self, kind):
        return sum((process.said[kind] for process in self.processes), Counter())

    def missing(self):
        return list(self.said("expect") - self.said("did"))

    def progress(self):
        jobs = {worker.name: worker.said["did"].total() for worker in self.workers}
        return {self.producer.name: self.producer.said["round"].total(), **jobs}

    def finish(self):
        wait([self], "no end of", lambda: running([self.producer]))
        wait([self], "lost", self.missing)
        for worker in self.workers:
            worker.child.terminate()
        wait([self], "no end of", lambda: running(self.workers))
        if surplus := list(self.said("did") - self.said("expect")):
            raise Failed(f"too often: {', '.join(surplus[:20])}")
        return f"{self.said('did').total()} in {self.said('round').total()} rounds"


def running(processes):
    return [process.name for process in processes if process.child.poll() is None]


def wait(runs, complaint, pending):
    """Reads what all processes print, until nothing is pending."""
    deadline = time.monotonic() + PATIENCE
    while True:
        left = pending()
        for run in runs:
            for process in run.processes:
                process.read()
        if not left:
            return
        if time.monotonic() > deadline:
            missing = "".join(f"\n{run.name} awaits {run.missing()[:10]}" for run in runs)
            raise Failed(f"{complaint}: {', '.join(left[:20])}{missing}")
        time.sleep(0.1)


def wait_for_work(runs):
    """Waits until each process has done work that began after this call."""

    def progress():
        return {name: count for run in runs for name, count in run.progress().items()}

    def idle():
        # The first work that ends may have begun earlier.
        return [name for name, count in progress().items() if count < before[name] + 2]

    for run in runs:
        for process in run.processes:
            process.read()
    before = progress()
    wait(runs, "no more work by", idle)
