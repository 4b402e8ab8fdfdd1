"""Runs the sessions and rounds of the programs in redis/, and checks them. See run_redis."""

import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from harness import HOME, PATIENCE, PYTHON, Failed, steps

# How each language is started; what follows is CLIENT session|rounds|cut|outage|failure HOST PORT.
COMMANDS = {
    "python": [PYTHON, "redis/run.py"],
    "node": ["node", "redis/run.js"],
    "go": [HOME / "go" / "run"],
    "phpredis": ["php", "redis/run.php"],
    "rails": ["ruby", "redis/run.rb"],
    "redis": ["bash", "redis/run.sh"],
}
PROCESSES = 2
# Each limiter gets HITS hits, and admits LIMIT of them.
HITS, LIMIT = 10, 7


def redis_cli(address, environment, *words):
    host, port = address.split(":")
    command = ["redis-cli", "-e", "-h", host, "-p", port]
    if "LOGIN" in environment:
        user, password = environment["LOGIN"].split(":")
        command += ["--no-auth-warning", "--user", user, "--pass", password]
    if "CA" in environment:
        command += ["--tls", "--cacert", environment["CA"]]
    done = subprocess.run([*command, *words], capture_output=True, text=True, timeout=PATIENCE)
    if done.returncode:
        raise Failed(f"redis-cli {' '.join(words)}: {done.stdout}{done.stderr}")
    return done.stdout.strip()


def play_session(client, address, environment):
    redis_cli(address, environment, "flushall")
    return steps(client.play("session", address, **environment))


def right_session(client, redis, **environment):
    """The session at a Redis. A line that fails by mistake would show nothing."""
    right = play_session(client, redis, environment)
    for before, step in zip(["", *right], right, strict=False):
        if ("\n    error: " in step) != (before == "# error\n"):
            raise Failed(f"at a Redis:\n{before}{step}")
    return right


def outputs(client, cluster):
    return [cluster.path / f"{client.name}-{number}.txt" for number in range(PROCESSES)]


def rounds(client, cluster):
    """Each round prints a line. A number there is the new value of a counter that the processes
    share. `true` or `false` is the verdict of a limiter, which the first number has selected."""
    environment = {"UNTIL": str(cluster.path / "killed"), "HITS": str(HITS), "LIMIT": str(LIMIT)}
    environment |= cluster.environment

    def play(output):
        # The clients are many, and must leave the processors to the servers. On Linux, this
        # concerns only this thread and its children.
        os.nice(5)
        return client.play("rounds", cluster.lb, output, **environment)

    with ThreadPoolExecutor(PROCESSES) as pool:
        printed = "".join(pool.map(play, outputs(client, cluster)))
    lines = [line.split() for line in printed.splitlines()]
    for line in lines:
        if not line or not all(word.isdigit() or word in ["true", "false"] for word in line):
            raise Failed(f"it has printed: {' '.join(line)}")
    lines.sort(key=lambda line: int(line[0]))
    if len(lines) < HITS:
        raise Failed(f"only {len(lines)} rounds")
    for place, column in enumerate(zip(*lines, strict=True), 1):
        if column[0].isdigit():
            check_counter(place, column)
        else:
            check_limiter(place, column)
    return f"{len(lines)} rounds"


def check_counter(place, column):
    for right, found in enumerate(sorted(map(int, column)), 1):
        if found != right:
            raise Failed(f"the counter in column {place} has {found} in place of {right}")


def check_limiter(place, column):
    for first in range(0, len(column), HITS):
        verdicts = column[first : first + HITS]
        if verdicts.count("true") != min(LIMIT, len(verdicts)):
            raise Failed(f"the limiter in column {place}, from round {first + 1} on: {verdicts}")


def wait_for_rounds(files, has_failed):
    """Waits until each process has played a whole round that began after this call."""

    def size(file):
        return file.stat().st_size if file.exists() else 0

    deadline = time.monotonic() + PATIENCE
    # The first round that ends may have begun earlier.
    for _ in range(2):
        for file, before in [(file, size(file)) for file in files]:
            while size(file) == before:
                if has_failed() or time.monotonic() > deadline:
                    raise Failed(f"{file.stem} plays no more rounds")
                time.sleep(0.05)
