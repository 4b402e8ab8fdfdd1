"""Plays a Redis client for Python: run.py CLIENT MODE HOST PORT

session  plays the lines of CLIENT.txt as Python's prompt does, each with its outcome
rounds   prints a line for each round, until the file $UNTIL is there; see `rounds` in ../run_redis
cached   reads through its cache, and prints each value of the key `step`, up to `end`
cut      increments $KEY once, which may fail; with SETTINGS=default, with the client's defaults
failure  reads from a cluster that cannot answer: the client `fails` or `misses`
streams  prints XINFO STREAM of $STREAM, and XREAD from each of $IDS, as lines of JSON

$LOGIN is name:password, $CA the authority of a server that speaks TLS. $SESSIONS names another
directory with CLIENT.txt.
"""

import asyncio
import contextlib
import json
import os
import sys
import time
import types
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.cache import CacheConfig
from redis.retry import Retry

name, mode, host, port = sys.argv[1:]
has_defaults = os.environ.get("SETTINGS") == "default"
access = {"host": host, "port": int(port)}
if "LOGIN" in os.environ:
    access["username"], access["password"] = os.environ["LOGIN"].split(":")
if "CA" in os.environ:
    access |= {"ssl": True, "ssl_ca_certs": os.environ["CA"]}


def redis_py(**options):
    recipe = {} if has_defaults else {"retry": Retry(NoBackoff(), 0)}
    return redis.Redis(**access, **recipe, **options)


def django():
    from django.conf import settings
    from django.core.cache import cache

    backend = "django.core.cache.backends.redis.RedisCache"
    login = f"{os.environ['LOGIN']}@" if "LOGIN" in os.environ else ""
    default = {"BACKEND": backend, "LOCATION": f"redis://{login}{host}:{port}"}
    if mode == "cut":
        default["KEY_FUNCTION"] = lambda key, *_: key
    settings.configure(CACHES={"default": default}, SECRET_KEY="for tests")
    return cache


def limits():
    from limits import parse, storage, strategies

    store = storage.storage_from_string(f"redis://{host}:{port}")
    return types.SimpleNamespace(
        parse=parse,
        storage=store,
        fixed=strategies.FixedWindowRateLimiter(store),
        sliding=strategies.SlidingWindowCounterRateLimiter(store),
        moving=strategies.MovingWindowRateLimiter(store),
    )


def asynchronously(work):
    """Runs `work` with a client of `redis.asyncio`."""

    async def run():
        async with redis.asyncio.Redis(**access) as client:
            return await work(client)

    return asyncio.run(run())


def until(condition):
    while not condition():
        time.sleep(0.01)


def session(client):
    sys.displayhook = lambda value: print("   ", repr(value))
    scope = {**globals(), "c": client}
    path = Path(os.environ.get("SESSIONS", Path(__file__).parent), f"{name.rstrip('-23')}.txt")
    for line in path.read_text().splitlines():
        print(line)
        try:
            if not line.startswith("#"):
                exec(compile(line, path.name, "single"), scope)
        except Exception as error:
            print(f"    error: {type(error).__name__}: {error}")


def redis_py_rounds(c):
    add = c.register_script("return redis.call('hincrby', KEYS[1], 'count', ARGV[1])")

    def add_if_unchanged(pipe):
        count = int(pipe.get(f"{name}:watched") or 0) + 1
        pipe.multi()
        pipe.set(f"{name}:watched", count)
        return count

    while True:
        counted = c.incr(f"{name}:counter")
        watched = c.transaction(add_if_unchanged, f"{name}:watched", value_from_callable=True)
        with c.lock(f"{name}:lock", timeout=300, sleep=0.01):
            locked = int(c.get(f"{name}:locked") or 0) + 1
            c.set(f"{name}:locked", locked)
        # The hash tag lets the transaction run in a spread database too.
        debit, credit = c.pipeline().decr(f"{{{name}}}:from").incr(f"{{{name}}}:to").execute()
        assert debit + credit == 0, (debit, credit)
        yield counted, watched, locked, credit, add([f"{name}:hash"], [1])


def django_rounds(cache):
    from django.contrib.sessions.backends.cache import SessionStore

    cache.add("counter", 0, None)
    visitor = SessionStore()
    visitor.create()
    visits = 0
    while True:
        request = SessionStore(visitor.session_key)
        assert request.get("visits", 0) == visits, (request.items(), visits)
        request["visits"] = visits = visits + 1
        request.save()
        pages = {f"{{{os.getpid()}}}:{page}": visits for page in ["a", "b"]}
        cache.set_many(pages, 300)
        assert cache.get_many(pages) == pages
        yield (cache.incr("counter"),)


def limits_rounds(c):
    counter = redis_py()
    limit = c.parse(f"{os.environ['LIMIT']}/day")
    while True:
        number = counter.incr(f"{name}:counter")
        user = (number - 1) // int(os.environ["HITS"])
        yield number, c.fixed.hit(limit, "fixed", user), c.sliding.hit(limit, "sliding", user)


def rounds(client):
    for words in ROUNDS(client):
        print(" ".join(map(str, words)).lower(), flush=True)
        if Path(os.environ["UNTIL"]).exists():
            return


def cut(client):
    with contextlib.suppress(redis.ConnectionError):
        client.incr(os.environ["KEY"])


def failure(client):
    try:
        print("misses" if client.get("k") is None else "finds it")
    except redis.ResponseError:
        print("fails")


def cached(_):
    client = redis_py(protocol=3, cache_config=CacheConfig(), decode_responses=True)
    for value in "abc":
        client.set("own", value)
        assert [client.get("own"), client.get("own")] == [value, value]
    last = None
    while last != "end":
        assert client.get("own") == "c"
        if (step := client.get("step")) != last:
            print(last := step, flush=True)
        time.sleep(0.005)


def streams(client):
    stream = os.environ["STREAM"]

    def text(value):
        if isinstance(value, dict):
            return {text(field): text(inner) for field, inner in value.items()}
        if isinstance(value, list | tuple):
            return list(map(text, value))
        return value.decode() if isinstance(value, bytes) else value

    print(json.dumps(text(client.xinfo_stream(stream))))
    for after in os.environ["IDS"].split():
        try:
            print(json.dumps(text(client.xread({stream: after}, block=1))))
        except redis.ResponseError as error:
            print(f"error:{json.dumps(str(error))}")


CONNECT, ROUNDS = {
    "redis-py-2": (lambda: redis_py(protocol=2), redis_py_rounds),
    "redis-py-3": (redis_py, redis_py_rounds),
    "django": (django, django_rounds),
    "limits": (limits, limits_rounds),
}[name]
MODES = {play.__name__: play for play in [session, rounds, cached, cut, failure, streams]}
MODES[mode](CONNECT())
