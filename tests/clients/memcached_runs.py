"""Runs the rounds of the programs for memcached's clients, and checks them. See `run`."""

from harness import HOME, PYTHON, compare

SPYMEMCACHED = "/usr/share/java/spymemcached.jar"
# How each language is started; what follows is CLIENT session|expiry|rounds|failure HOST PORT.
COMMANDS = {
    "python": [PYTHON, "python/run.py"],
    "node": ["node", "node/run.js"],
    "php": ["php", "php/run.php"],
    "ruby": ["ruby", "ruby/run.rb"],
    "perl": ["perl", "perl/run.pl"],
    "java": ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{SPYMEMCACHED}:{HOME / 'java'}", "Run"],
    "shell": ["bash", "shell/run.sh"],
}


def output(client, cluster):
    return cluster.path / f"{client.name}.txt"


def rounds(client, memcached, cluster, operations):
    """Writes and reads; every round has the answers that the first one has at a memcached."""
    right = client.play("rounds", memcached, OPERATIONS="1", UNTIL="/")
    environment = {"OPERATIONS": str(operations), "UNTIL": str(cluster.path / "killed")}
    environment |= cluster.environment
    found = client.play("rounds", cluster.lb, output(client, cluster), **environment)
    compare(right.splitlines(True)[:1], found.splitlines(True)[:1])
    return found.splitlines()[1]
