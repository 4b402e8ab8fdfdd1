"""Plays cases at one server."""

import contextlib
import hashlib
import re
import socket
import time
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from queue_parts.connection import Address, Connection, Failed

from .cases import BYTES_PER_ELEMENT, CALLS_PER_COPY, Case, each, making, member

# The database with the values, of which each case gets copies.
ORIGINALS = 15
SCRIPT = "return(redis.call('hget',KEYS[1],ARGV[1]))"
LIBRARY = b"""#!lua name=field
redis.register_function{function_name='field', flags={'no-writes'},
  callback=function(keys, args) return redis.call('hget', keys[1], args[1]) end}"""
END = "end-of-the-pipeline"


def pipeline(lines: Iterable[str], long_words: dict[str, bytes]) -> bytes:
    parts = []
    for line in [*lines, f"ping {END}"]:
        words = [long_words.get(word) or word.encode() for word in line.split()]
        parts += [b"*%d\r\n" % len(words), *(b"$%d\r\n%b\r\n" % (len(it), it) for it in words)]
    return b"".join(parts)


def exchange(link: socket.socket, requests: bytes, case: Case) -> bytes:
    """Returns the replies as they are: parsing would take longer than all that is measured."""
    link.sendall(requests)
    replies = bytearray()
    while not replies.endswith(b"+OK\r\n" if case.text == "quit" else f"{END}\r\n".encode()):
        if not (more := link.recv(1 << 20)):
            raise Failed(f"{case.text}: the connection is closed")
        replies += more
    error = re.search(rb"\r\n-[A-Z]{3,} [^\r]*", b"\r\n" + replies)
    if bool(error) != ("fails" in case.marks):
        raise Failed(f"{case.text}: {error[0][2:].decode() if error else 'no error'}")
    return bytes(replies)


class Server(NamedTuple):
    address: Address
    pid: int

    def processor_us(self) -> float:
        # This is how Linux numbers the clock of a process.
        return time.clock_gettime_ns(~self.pid << 3 | 2) / 1000

    def run(self, lines: list[str], link: socket.socket | None = None) -> bytes:
        link = link or Connection(self.address).socket
        return exchange(link, pipeline(lines, {}), Case("preparing", []))

    def copy_values(self, case: Case, size: int, copies: int) -> None:
        select = f"select {ORIGINALS}"
        lines = ["flushdb sync", "select 1", "flushdb sync", select]
        for value in case.values():
            key = f"{value}/{size}"
            if b":0" in self.run([select, f"exists {key}"]):
                lines += making(value, key, size)
            lines += [f"copy {key} {value}:{copy} db 0" for copy in range(copies)]
        self.run(lines)

    def long_words(self, case: Case, size: int) -> dict[str, bytes]:
        words = {"SCRIPT": SCRIPT.encode(), "LIBRARY": LIBRARY, "FUNCTION": b"field"}
        if "VALUE" in case.text:
            words["VALUE"] = b"v" * size * BYTES_PER_ELEMENT
        if "SHA" in case.text:
            self.run([f"script load {SCRIPT}"])
            words["SHA"] = hashlib.sha1(SCRIPT.encode()).hexdigest().encode()
        if "FUNCTION" in case.text or "LIBRARIES" in case.text:
            load = pipeline(["function load replace LIBRARY"], words)
            exchange(Connection(self.address).socket, load, Case("preparing", []))
            head, _, rest = self.run(["function dump"]).partition(b"\r\n")
            words["LIBRARIES"] = rest[: int(head[1:])]
        if "PAYLOAD" in case.text:
            head, _, rest = self.run([f"dump {case.values().pop()}:0"]).partition(b"\r\n")
            words["PAYLOAD"] = rest[: int(head[1:])]
        return words

    @contextlib.contextmanager
    def prepared(
        self, case: Case, size: int, calls: int, writes: bool
    ) -> Iterator[tuple[socket.socket, bytes]]:
        """A connection, and the requests for so many calls."""
        per_copy = 1 if "once" in case.marks else CALLS_PER_COPY if writes else calls
        self.copy_values(case, size, -(-calls // per_copy))
        if "keys" in case.marks:
            self.run(each("mset", lambda rank: f"{member(rank)} 1", size))
        subscriber = Connection(self.address).socket
        kinds = [mark for mark in case.marks if mark.endswith("subscribe")]
        for kind in kinds:
            self.run(each(kind, member, size), subscriber)
        lines = [line for call in range(calls) for line in case.lines(size, call, call // per_copy)]
        requests = pipeline(lines, self.long_words(case, size))
        link = Connection(self.address).socket
        self.run([], link)
        yield link, requests
        self.run([kind.replace("sub", "unsub") for kind in kinds], subscriber)

    def cost_us(self, case: Case, size: int, calls: int, writes: bool) -> float:
        with self.prepared(case, size, calls, writes) as (link, requests):
            before = self.processor_us()
            exchange(link, requests, case)
            # The clock of another process lags until its threads leave their processors.
            time.sleep(0.001)
            return (self.processor_us() - before) / calls
