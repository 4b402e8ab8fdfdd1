"""Celery: arguments and results of 20 MiB."""

import os

from celery import Celery
from ledger import URL, check, rounds, say

app = Celery("large_celery", broker=URL, backend=URL)


@app.task
def reverse(name, text):
    say("did", name)
    return text[::-1]


if __name__ == "__main__":
    for number in rounds():
        text = os.urandom(10 << 20).hex()
        say("expect", number)
        result = reverse.delay(number, text)
        check(result.get() == text[::-1], True)
        result.forget()
