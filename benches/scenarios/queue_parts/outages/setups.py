"""The two systems, and what each fault means for them. A fault is a context, and ends with it."""

import contextlib
import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path

from .. import sentinels, systems
from ..connection import Address, Connection, Failed
from .libraries import LIBRARIES

# By their ports for clients: the name, and the ports for servers and of the sentinel.
# The ports 5011 and 5012 are left to a second shard.
BALANCERS = {5002: ("lb-1", 5001, 26379), 5102: ("lb-2", 5101, 26380)}
SERVERS = ["srv-1", "srv-2", "srv-3"]
# Far below the default of 30 s. It differs from the length of each outage: a failover that begins
# just as the primary returns leaves two primaries for a while.
DOWN_AFTER_S = 2


class StoreSetup:
    """Three servers and two load balancers. Faults hit the one that the sentinels name."""

    balancers = list(BALANCERS)

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.sentinels = [("127.0.0.1", BALANCERS[cport][2]) for cport in self.balancers]
        options = ["--sentinel-port", self.sentinels[0][1]]
        self.cluster = stack.enter_context(systems.store(options=options))
        for cport in self.balancers[1:]:
            name, sport, sentinel_port = BALANCERS[cport]
            ports = ["--cport", cport, "--sport", sport, "--sentinel-port", sentinel_port]
            self.cluster.command("addlb", "--name", name, *ports, "--http", "off")
        systems.wait_for("the sentinels", self.is_whole)
        self.balancer, self.balancer_port, _ = BALANCERS[self.master()[1]]

    def master(self) -> Address:
        return sentinels.master(self.sentinels[0])

    def is_whole(self) -> bool:
        servers = json.loads(self.cluster.command("status", "--json"))["servers"]
        terms = {servers.get(name, {}).get("term") for name in SERVERS}
        masters = [Connection(sentinels.master(it)) for it in self.sentinels]
        return len(terms) == 1 and all(it.ask("DEL", "ready") == 0 for it in masters)

    def in_doubt(self) -> str:
        """The elements in doubt, as a text to search."""
        try:
            return str(Connection(self.master()).ask_list("INDOUBT", "LIST"))
        except Failed as error:
            # Earlier releases can be measured, too.
            if str(error).startswith("ERR unknown command"):
                return ""
            raise

    @contextlib.contextmanager
    def without(self, names: list[str]) -> Iterator[None]:
        for name in names:
            os.kill(int(Path(self.cluster.folder, name, "lock").read_text()), signal.SIGKILL)
        yield
        # `start` would wait for a leader before it starts the second server.
        self.cluster.command("up")

    def servers_down(self) -> contextlib.AbstractContextManager[None]:
        return self.without(SERVERS)

    def followers_down(self) -> contextlib.AbstractContextManager[None]:
        leader = f"srv-{self.cluster.leader().number}"
        return self.without([name for name in SERVERS if name != leader])

    def killed(self) -> contextlib.AbstractContextManager[None]:
        return self.without([self.balancer])

    def cut_off(self) -> contextlib.AbstractContextManager[None]:
        return systems.dropping(f"udp {end} {self.balancer_port}" for end in ["sport", "dport"])

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        self.cluster.command("stop", self.balancer)
        yield
        self.cluster.command("start", self.balancer)

    @contextlib.contextmanager
    def restarted(self) -> Iterator[None]:
        self.cluster.command("restart", self.balancer)
        yield


class StoreWithOneBalancer(StoreSetup):
    """It keeps its connections through an outage, as its clients have nowhere else to go."""

    balancers = list(BALANCERS)[:1]


class StoreWithShards(StoreSetup):
    """The libraries' databases are on a second shard, to which the load balancers forward."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        super().__init__(stack)
        self.cluster.command("up", "--shards", 2)
        for database in {library.database for library in LIBRARIES.values()}:
            self.cluster.command("shards", "move", "--database", database, "--to", 2)

    def owner_down(self) -> contextlib.AbstractContextManager[None]:
        return self.without([f"shard-2/{name}" for name in [*SERVERS, "lb-1"]])


class ValkeySetup:
    """Three servers and three sentinels. Faults of a load balancer hit the primary."""

    sentinels = sentinels.SENTINELS

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.servers = stack.enter_context(sentinels.replicated_valkey(DOWN_AFTER_S))

    def master(self) -> Address:
        return sentinels.master(self.sentinels[0])

    def is_whole(self) -> bool:
        primary, *others = {sentinels.master(it) for it in self.sentinels}
        return not others and Connection(primary).info("connected_slaves") == "2"

    def in_doubt(self) -> str:
        return ""

    @contextlib.contextmanager
    def without(self, servers: list[systems.Valkey], how: signal.Signals) -> Iterator[None]:
        for server in servers:
            server.end(how)
        yield
        for server in servers:
            server.start()

    def servers_down(self) -> contextlib.AbstractContextManager[None]:
        return self.without(self.servers, signal.SIGKILL)

    def followers_down(self) -> contextlib.AbstractContextManager[None]:
        return self.without(self.servers[1:], signal.SIGKILL)

    def killed(self) -> contextlib.AbstractContextManager[None]:
        return self.without(self.servers[:1], signal.SIGKILL)

    def cut_off(self) -> contextlib.AbstractContextManager[None]:
        return systems.dropping(sentinels.LINKS_OF_FIRST)

    def stopped(self) -> contextlib.AbstractContextManager[None]:
        return self.without(self.servers[:1], signal.SIGTERM)

    @contextlib.contextmanager
    def restarted(self) -> Iterator[None]:
        self.servers[0].end(signal.SIGTERM)
        self.servers[0].start()
        yield


Setup = StoreSetup | ValkeySetup
