"""What the suites here share: starting clients, comparing what they print, and the report."""

import difflib
import os
import re
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from servers import ROOT

HERE = Path(__file__).resolve().parent
HOME = ROOT / "target" / "clients"
PYTHON = HOME / "python" / "bin" / "python"
# Nothing takes so long; a client that hangs is to be noticed.
PATIENCE = 300


class Failed(Exception):
    """A client has done something that it does not do at the original server."""


class Client:
    def __init__(self, commands, name, language, *abilities):
        self.command = commands[language]
        self.name, self.language, self.abilities = name, language, abilities

    def play(self, mode, address, output=None, **environment):
        """What the client prints. While it runs, that is in the file `output`."""
        command = [*self.command, self.name, mode, *address.split(":")]
        environment = {**os.environ, "NODE_PATH": str(HOME / "node_modules"), **environment}
        with open(output, "w+b") if output else tempfile.TemporaryFile() as said:
            streams = {"stdin": subprocess.DEVNULL, "stdout": said, "stderr": said}
            playing = subprocess.Popen(command, cwd=HERE, env=environment, **streams)
            try:
                ended = f"exit code {playing.wait(PATIENCE)}"
            except subprocess.TimeoutExpired:
                playing.kill()
                playing.wait()
                ended = f"no end after {PATIENCE} s"
            said.seek(0)
            said = said.read().decode(errors="backslashreplace")
        if playing.returncode:
            raise Failed(f"{ended}; it has printed\n{said[-2000:]}")
        return said


def read_clients(file, commands, chosen):
    """The chosen clients of a list, or else all. `commands` has how each language is started."""
    rows = (HERE / file).read_text().splitlines()
    clients = [Client(commands, *row.split()) for row in rows if row and not row.startswith("#")]
    unknown = set(chosen) - {client.name for client in clients}
    if unknown:
        sys.exit(f"not in {file}: {', '.join(sorted(unknown))}")
    return [client for client in clients if not chosen or client.name in chosen]


def steps(text):
    """The lines of a session, each with the outcome that is printed below it."""
    return re.findall(r"^(?! {4}).*\n(?: {4}.*\n)*", text, re.MULTILINE)


def compare(right, found):
    """Fails at steps whose outcome is not the right one, or is it where it should differ."""
    for number, (one, other) in enumerate(zip(right, found, strict=False)):
        if number and right[number - 1].startswith("# differs:"):
            if one == other:
                raise Failed(f"this does not differ any more:\n{one}")
            found[number] = one
    if right != found:
        raise Failed("".join(difflib.unified_diff(right, found, "original", "store", n=0)))


def django_tests(classes, address):
    """Django's own tests of some backends: how many there are, and which of them fail."""
    tests = next(HOME.glob("django-*/tests"))
    options = ["--settings=settings", "--parallel=1"]
    command = [PYTHON, "runtests.py", *options, *(f"cache.tests.{name}" for name in classes)]
    folder = str(HERE / "python" / "django")
    settings = {"PYTHONPATH": folder, "PYTHONDONTWRITEBYTECODE": "1", "SERVER": address}
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    done = subprocess.run(command, cwd=tests, env={**os.environ, **settings}, **streams)
    outcome = re.findall(r"^Ran \d+ tests|^(?:ERROR|FAIL): \S+ \S+", done.stdout, re.MULTILINE)
    if not outcome or "Ran 0 tests" in outcome:
        raise Failed(done.stdout[-5000:])
    return outcome


class Report:
    """What failed, and why. Each check is told as it ends."""

    def __init__(self):
        self.failed = []

    def check(self, what, work, *words):
        began = time.monotonic()
        try:
            said = work(*words) or ""
        except Exception as error:
            self.failed.append(what)
            print(f"FAILED {what}: {type(error).__name__}: {error}", flush=True)
            return
        # In one piece, as other threads print, too.
        print(f"{what:44} {time.monotonic() - began:5.1f} s  {said}\n", end="", flush=True)

    def end(self):
        if self.failed:
            sys.exit("\n".join(["FAILED:", *self.failed]))


def together(report, clients, work, *words):
    """All clients at once; each has keys of its own."""
    with ThreadPoolExecutor(max(len(clients), 1)) as pool:
        for client in clients:
            what = f"{client.name}: {work.__name__}"
            pool.submit(report.check, what, work, client, *words)
