"""Counts the acknowledged writes that are lost when a network partition isolates a master."""

import contextlib
import os
import secrets
import tempfile
import time
from argparse import Namespace
from collections.abc import Iterator
from pathlib import Path

from queue_parts.connection import Address, Connection, Failed
from queue_parts.systems import STORE, VALKEY, dropping, run, valkey, wait_for
from queue_parts.tables import head, row
from swap_parts import disks, servers

# Longer than Valkey's default `cluster-node-timeout` of 15 s plus an election.
PARTITION_S = 25
KEY = "{3}:acknowledged"


@contextlib.contextmanager
def valkey_cluster() -> Iterator[list[Address]]:
    nodes = [(f"127.0.1.{number}", 6379) for number in range(1, 7)]
    with contextlib.ExitStack() as stack:
        for node in nodes:
            stack.enter_context(valkey(node, "cluster-enabled yes", "repl-diskless-sync-delay 0"))
        create = ["--cluster", "create", *(f"{ip}:{port}" for ip, port in nodes)]
        run(Path(VALKEY).with_name("valkey-cli"), *create, "--cluster-replicas", 1, "--cluster-yes")
        wait_for("the first write", lambda: Connection(nodes[0]).ask("SET", "{3}", 1))
        wait_for("the replica", lambda: Connection(nodes[0]).info("slave0").count("online"))
        yield nodes


@contextlib.contextmanager
def store_shards() -> Iterator[list[Address]]:
    """Starts three shards of three hosts each."""
    shards = [[f"127.0.1.{3 * shard + host}" for host in [1, 2, 3]] for shard in range(3)]
    with (
        disks.disk("plain") as disk,
        tempfile.NamedTemporaryFile("w") as key,
        contextlib.ExitStack() as stack,
    ):
        print(secrets.token_hex(32), file=key, flush=True)
        os.environ["STORE_KEY_FILE"] = key.name
        stack.callback(os.environ.pop, "STORE_KEY_FILE")
        for hosts in shards:
            for host in hosts:
                flags = ["--ip", host, "--join", ",".join(hosts)]
                stack.enter_context(servers.Server(disk, STORE, host, *flags))
        run(STORE, "shards", "form", *(f"{hosts[0]}:6379" for hosts in shards), "--wait", "60s")
        yield [(host, 6379) for hosts in shards for host in hosts]


def owner(seed: Address) -> Address:
    """Returns the master of the first slots, which include those of `KEY`."""
    lines = str(Connection(seed).ask("CLUSTER", "NODES")).splitlines()
    address = next(line for line in lines if " 0-5460" in line).split()[1].partition("@")[0]
    ip, _, port = address.partition(":")
    return ip, int(port)


def write_for(seconds: float, node: Address, acknowledged: set[str]) -> None:
    """Adds members to a set at `node`, and records those that it acknowledges."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(Failed, OSError):
            connection = Connection(node, timeout_s=2)
            while time.monotonic() < deadline:
                member = secrets.token_hex(8)
                connection.ask("SADD", KEY, member)
                acknowledged.add(member)
        time.sleep(0.05)


def cut_off_owner(name: str, nodes: list[Address]) -> None:
    node, witness = owner(nodes[-1]), nodes[-1]
    acknowledged: set[str] = set()
    write_for(2, node, acknowledged)
    before = len(acknowledged)
    others = "{ " + ", ".join(ip for ip, _ in nodes if ip != node[0]) + " }"
    rules = [f"ip saddr {node[0]} ip daddr {others}", f"ip saddr {others} ip daddr {node[0]}"]
    with dropping(rules):
        write_for(PARTITION_S, node, acknowledged)
        wait_for("a failover", lambda: owner(witness) != node)
    wait_for("the node's return", lambda: Connection(node).info("role") == "slave")
    stored = Connection(owner(witness)).ask_list("SMEMBERS", KEY)
    lost = acknowledged - set(map(str, stored))
    row(name, f"{before:,}", f"{len(acknowledged) - before:,}", f"{len(lost):,}")


def run_both(_: Namespace) -> None:
    head("system", "acknowledged before the partition", "acknowledged during it", "lost")
    for name, start in [("store", store_shards), ("Valkey Cluster", valkey_cluster)]:
        with start() as nodes:
            cut_off_owner(name, nodes)
