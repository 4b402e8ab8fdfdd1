"""Ways to lose a leader. Each is a context, at whose end the server returns."""

import contextlib
import ctypes
import os
import signal
import subprocess
import sys

from servers import kill

CLONE_NEWNET = 0x40000000


def enter_own_network():
    """Gives this thread, and all that it starts, a network namespace. Cuts concern only that."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        sys.exit(f"no network namespace: {os.strerror(ctypes.get_errno())}. Run this as root.")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


@contextlib.contextmanager
def dropping(*matches):
    rules = "".join(f"{match} drop\n" for match in matches)
    table = f"table ip cut {{\nchain input {{\ntype filter hook input priority 0\n{rules}}}\n}}\n"
    subprocess.run(["nft", "-f", "-"], input=table, text=True, check=True)
    try:
        yield
    finally:
        subprocess.run(["nft", "delete table ip cut"], check=True)


def number_of(name):
    """srv-N has the UDP port 6000 + N for nodes, and the TCP port 7000 + N for clients."""
    return int(name.removeprefix("srv-"))


@contextlib.contextmanager
def killed(cluster, name, pid):
    kill(pid)
    yield
    cluster.store("addsrv", "--name", name)


@contextlib.contextmanager
def frozen(cluster, name, pid):
    """When it wakes, it takes itself for the leader, and finds old requests."""
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def cut_off(cluster, name, pid):
    ports = {"udp": 6000 + number_of(name), "tcp": 7000 + number_of(name)}
    ends = ["sport", "dport"]
    return dropping(*(f"{kind} {end} {port}" for kind, port in ports.items() for end in ends))


def cut_from_servers(cluster, name, pid):
    """The load balancers still reach it."""
    port = 6000 + number_of(name)
    servers = f"6001-{6000 + len(cluster.servers)}"
    pairs = [(port, servers), (servers, port)]
    return dropping(*(f"udp sport {source} udp dport {target}" for source, target in pairs))
