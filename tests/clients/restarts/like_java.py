"""Finds the master as one of Java's clients does, and counts there. Debian has none of them.

  jedis      asks once, then listens for +switch-master at all sentinels
  lettuce    MasterReplica: asks the first sentinel that lets it in, 5 s after each such message
  redisson   asks a random sentinel every second

None of them asks because a connection has failed. Each closes its connection as soon as it learns
of another master, and prints `master PORT`.
"""

import contextlib
import os
import random
import socket
import sys
import threading
import time

import redis
from place import ACCESS, SENTINELS
from redis.backoff import NoBackoff
from redis.retry import Retry

NAME = "mymaster"
# Jedis waits so long before it reconnects to a sentinel, and Lettuce before it acts on a message.
PAUSE = 5
LOST = (redis.ConnectionError, redis.TimeoutError, OSError)


def connect(address):
    once = {"retry": Retry(NoBackoff(), 0), "single_connection_client": True}
    return redis.Redis(*address, decode_responses=True, socket_timeout=None, **once, **ACCESS)


def ask(sentinel, subcommand):
    with connect(sentinel) as client:
        return client.execute_command("SENTINEL", subcommand, NAME)


def fields(words):
    return words if isinstance(words, dict) else dict(zip(words[::2], words[1::2], strict=True))


def spawn(work, *words):
    threading.Thread(target=work, args=words, daemon=True).start()


class Counter:
    """The connection to the master."""

    def __init__(self):
        self.lock, self.address, self.client = threading.Lock(), None, None

    def switch(self, ip, port):
        with self.lock:
            if self.address != (ip, int(port)):
                self.address = (ip, int(port))
                os.write(1, f"master {port}\n".encode())
                # A request that is under way loses its reply.
                if open_socket := self.client and self.client.connection._sock:
                    with contextlib.suppress(OSError):
                        socket.socket.shutdown(open_socket, socket.SHUT_RDWR)
                self.client = None

    def count(self, key):
        while True:
            with contextlib.suppress(*LOST):
                with self.lock:
                    client = self.client = self.client or self.address and connect(self.address)
                if client:
                    os.write(1, f"did {client.incr(key)}\n".encode())
            time.sleep(0.01)


def messages(sentinel, command, name):
    with connect(sentinel) as client, client.pubsub(ignore_subscribe_messages=True) as subscriber:
        getattr(subscriber, command)(name)
        for message in subscriber.listen():
            yield message["channel"], message["data"].split()


def jedis(counter):
    def listen(sentinel):
        while True:
            with contextlib.suppress(*LOST):
                if master := ask(sentinel, "GET-MASTER-ADDR-BY-NAME"):
                    counter.switch(*master)
                for _, words in messages(sentinel, "subscribe", "+switch-master"):
                    if words[0] == NAME:
                        counter.switch(*words[3:5])
            time.sleep(PAUSE)

    for sentinel in SENTINELS:
        spawn(listen, sentinel)


def lettuce(counter):
    listening, is_due = set(), threading.Event()

    def listen(sentinel):
        # A connection that was made once reconnects by itself.
        while True:
            with contextlib.suppress(*LOST):
                for channel, words in messages(sentinel, "psubscribe", "*"):
                    if channel == "+switch-master" and words[0] == NAME:
                        is_due.set()
                    elif channel == "+sentinel":
                        threading.Timer(PAUSE, subscribe).start()
            time.sleep(0.1)

    def subscribe():
        for sentinel in set(SENTINELS) - listening:
            with contextlib.suppress(*LOST), connect(sentinel):
                listening.add(sentinel)
                spawn(listen, sentinel)

    def refresh():
        for sentinel in SENTINELS:
            with contextlib.suppress(*LOST):
                # It does not look at the master's flags.
                master, _ = fields(ask(sentinel, "MASTER")), ask(sentinel, "REPLICAS")
                return counter.switch(master["ip"], master["port"])

    subscribe()
    refresh()
    while is_due.wait():
        time.sleep(PAUSE)
        is_due.clear()
        refresh()


def redisson(counter):
    known = SENTINELS
    while True:
        for sentinel in random.sample(known, len(known)):
            with contextlib.suppress(*LOST):
                if master := ask(sentinel, "GET-MASTER-ADDR-BY-NAME"):
                    counter.switch(*master)
                    ask(sentinel, "SLAVES")
                    others = map(fields, ask(sentinel, "SENTINELS"))
                    known = list({*SENTINELS, *((it["ip"], int(it["port"])) for it in others)})
                    break
        time.sleep(1)


def main():
    counter = Counter()
    spawn({"jedis": jedis, "lettuce": lettuce, "redisson": redisson}[sys.argv[1]], counter)
    counter.count(sys.argv[1])


main()
