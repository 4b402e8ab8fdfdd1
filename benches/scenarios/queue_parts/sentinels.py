"""Valkey on three hosts. Each has a server and a sentinel, and the first one has the primary."""

import contextlib
import itertools
from collections.abc import Iterator

from .connection import Address, Connection
from .systems import Valkey, valkey, wait_for

HOSTS = ["127.0.1.1", "127.0.1.2", "127.0.1.3"]
SERVERS = [(host, 6379) for host in HOSTS]
PRIMARY = "{} {}".format(*SERVERS[0])
SENTINELS = [(host, 26379) for host in HOSTS]
# The packets between the first host and the others, for nftables.
LINKS_OF_FIRST = [
    f"ip saddr {source} ip daddr {target}"
    for source, target in itertools.permutations([HOSTS[0], f"{HOSTS[1]}-{HOSTS[2]}"])
]


def master(sentinel: Address) -> Address:
    host, port = Connection(sentinel).ask_list("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
    return str(host), int(str(port))


def knows_all(sentinel: Address) -> bool:
    return Connection(sentinel).info("master0").endswith("slaves=2,sentinels=3")


def await_replicas() -> int:
    """Returns the bytes that each has got so far."""
    primary = Connection(SERVERS[0])
    primary.ask("SET", "ready", "yes")
    wait_for("the replicas", lambda: primary.ask("WAIT", 2, 100) == 2)
    return int(primary.info("master_repl_offset"))


@contextlib.contextmanager
def primary_and_replicas() -> Iterator[list[Valkey]]:
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(valkey(SERVERS[0], "repl-diskless-sync-delay 0"))]
        servers += [stack.enter_context(valkey(it, f"replicaof {PRIMARY}")) for it in SERVERS[1:]]
        await_replicas()
        yield servers


@contextlib.contextmanager
def replicated_valkey(down_after_s: int) -> Iterator[list[Valkey]]:
    """Adds the sentinels, and yields the servers."""
    with primary_and_replicas() as servers, contextlib.ExitStack() as stack:
        settings = [
            f"sentinel monitor mymaster {PRIMARY} 2",
            f"sentinel down-after-milliseconds mymaster {down_after_s * 1000}",
        ]
        for address in SENTINELS:
            stack.enter_context(valkey(address, *settings, is_sentinel=True))
        wait_for("the sentinels", lambda: all(map(knows_all, SENTINELS)))
        yield servers
