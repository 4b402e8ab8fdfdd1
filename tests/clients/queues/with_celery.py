"""Celery: results, a countdown, a chord, and a broadcast to the workers."""

from celery import Celery, chord
from ledger import URL, check, rounds, say

app = Celery("with_celery", broker=URL, backend=URL)


@app.task
def echo(name):
    say("did", name)
    return name


@app.task
def collect(results, name):
    say("did", name)
    return results


def produce():
    for number in rounds():
        kinds = ["plain", "countdown", "chord", "part-1", "part-2", "part-3"]
        plain, later, whole, *parts = names = [f"{kind} {number}" for kind in kinds]
        for name in names:
            say("expect", name)
        results = [
            echo.apply_async([later], countdown=0.2),
            echo.delay(plain),
            chord(echo.s(part) for part in parts)(collect.s(whole)),
        ]
        check([result.get() for result in results], [later, plain, parts])
    # The workers have subscribed before the first fault.
    check(len(app.control.ping(timeout=60, limit=2)), 2)


if __name__ == "__main__":
    produce()
