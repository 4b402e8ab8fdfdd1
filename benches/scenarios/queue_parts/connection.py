"""A client of Redis's protocol that never repeats a command."""

import socket

Address = tuple[str, int]
Reply = str | int | None | list["Reply"]


class Failed(Exception):
    """An error, or a wrong answer."""


def check(found: object, right: object) -> None:
    if found != right:
        raise Failed(f"{found!r:.200} in place of {right!r:.200}")


def encode(*words: object) -> bytes:
    texts = (str(word).encode() for word in words)
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(it), it) for it in texts)


class Connection:
    """It closes with its last reference."""

    def __init__(self, address: Address, timeout_s: float = 60) -> None:
        self.socket = socket.create_connection(address, timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def send(self, *words: object) -> None:
        self.socket.sendall(encode(*words))

    def reply(self) -> Reply:
        line = self.replies.readline().decode()
        kind, rest = line[:1], line[1:-2]
        if kind in ("-", ""):
            raise Failed(rest or "the connection is closed")
        if kind == "+":
            return rest
        if kind == ":":
            return int(rest)
        if rest == "-1":
            return None
        if kind == "$":
            return self.replies.read(int(rest) + 2)[:-2].decode(errors="replace")
        return [self.reply() for _ in range(int(rest))]

    def ask(self, *words: object) -> Reply:
        self.send(*words)
        return self.reply()

    def ask_list(self, *words: object) -> list[Reply]:
        reply = self.ask(*words)
        if not isinstance(reply, list):
            raise Failed(f"{words[0]} has returned {reply!r}")
        return reply

    def info(self, field: str) -> str:
        return str(self.ask("INFO")).partition(f"\n{field}:")[2].partition("\r")[0]
