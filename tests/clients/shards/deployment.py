"""Starts shards on three simulated machines, as docs/reference/scaling.md describes."""

import contextlib
import json
import os
import secrets
import signal
import subprocess
import tempfile
import time
from pathlib import Path

from harness import Failed
from servers import ADDRESSES

SHARDS = 3
PASSWORD = "secret"


def finish(command):
    printed, _ = command.communicate(timeout=180)
    if command.returncode:
        raise Failed(f"{command.args} ended with {command.returncode}:\n{printed}")


def is_complete(status, hosts):
    """Returns whether the output of `store status --json` shows this many working hosts."""
    if not status.get("leader"):
        return False
    servers, balancers = status["servers"].values(), status["load_balancers"]
    # A server that is away has no term.
    term = status["servers"][status["leader"]].get("term")
    voters = [it for it in servers if it.get("vote") == "voter" and it.get("term") == term]
    return [it["state"] for it in [*voters, *balancers]] == ["live"] * (2 * hosts)


class Deployment(contextlib.ExitStack):
    def __init__(self, store, is_guarded, shards=SHARDS, spares=0, has_tls=True):
        """`spares` further clusters are started, but are not shards yet. A single shard remains an
        ordinary cluster. A guarded deployment has a password, and TLS if it `has_tls`."""
        super().__init__()
        self.program, self.is_guarded, self.has_tls = store, is_guarded, is_guarded and has_tls
        self.shards, self.clusters = shards, shards + spares
        self.path = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="store-shards-")))
        self.ips = [next(ADDRESSES) for _ in range(3)]
        # The running processes, by their machine and the index of their cluster.
        self.hosts = {}
        # The clients are given the first shard's hosts.
        self.environment = {"HOSTS": " ".join(self.ips)}
        if self.has_tls:
            self.environment |= {"CA": str(self.path / "ca"), "PASSWORD": PASSWORD}

    def __enter__(self):
        try:
            self.set_up()
        except BaseException:
            self.close()
            raise
        return self

    def set_up(self):
        (self.path / "cluster.key").touch(0o600)
        (self.path / "cluster.key").write_text(secrets.token_hex(32))
        if self.has_tls:
            request = "openssl req -x509 -newkey rsa:2048 -nodes"
            # From version 3.13 on, Python refuses a CA without this extension.
            usage = "-addext keyUsage=critical,keyCertSign,cRLSign"
            self.run(*f"{request} -subj /CN=ca -keyout ca.key -out ca {usage}".split())
            names = ",".join(f"IP:{ip}" for ip in self.ips)
            leaf = "-subj /CN=store -keyout key -out cert -CA ca -CAkey ca.key"
            extensions = f"-addext basicConstraints=CA:FALSE -addext subjectAltName={names}"
            self.run(*f"{request} {leaf} {extensions}".split())
        for ip in self.ips:
            self.callback(self.kill, ip)
            self.start(ip)
        hosts = [f"{self.ips[0]}:{6379 + shard}" for shard in range(self.shards)]
        if self.shards > 1:
            self.run(self.program, "shards", "form", *hosts, "--wait", "60s")
            self.await_all_hosts()

    def process_options(self):
        key = {"STORE_KEY_FILE": str(self.path / "cluster.key")}
        return {"cwd": self.path, "env": os.environ | key}

    def run(self, *command, stdin=""):
        options = {"input": stdin, "capture_output": True, "text": True, "timeout": 120}
        done = subprocess.run(command, **options, **self.process_options())
        if done.returncode:
            raise Failed(f"{' '.join(map(str, command))}:\n{done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    def store(self, *arguments):
        return self.run(self.program, *arguments, "--lb", ",".join(self.seeds()))

    def spawn(self, *arguments):
        """Starts `store shards` with these arguments, and does not wait for it."""
        command = [self.program, "shards", *arguments, "--lb", ",".join(self.seeds())]
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        process = subprocess.Popen(command, **options, **self.process_options())
        self.callback(process.kill)
        return process

    def begin_moving(self, *arguments):
        """Starts `store shards`, and returns its process once it has recorded its plans."""
        command = self.spawn(*arguments)
        printed = []
        while "The shards continue" not in (line := command.stdout.readline()):
            printed.append(line)
            if not line:
                raise Failed("".join([f"{command.args} has moved nothing:\n", *printed]))
        return command

    def seeds(self):
        return [f"{ip}:6379" for ip in self.ips]

    def cli(self, *arguments, program="redis-cli", host=None, stdin=""):
        command = [program, "-h", host or self.ips[0]]
        if self.has_tls:
            command += ["--tls", "--cacert", "ca"]
        if self.is_guarded:
            command += ["-a", PASSWORD]
            command += ["--no-auth-warning"] * (program == "redis-cli")
        return self.run(*command, *arguments, stdin=stdin)

    def start(self, ip):
        """Starts the hosts of one machine that are not running."""
        for shard in [it for it in range(self.clusters) if (ip, it) not in self.hosts]:
            peers = ",".join(f"{peer}:{5001 + 10 * shard}" for peer in self.ips)
            command = [self.program, "redis-server", "--join", peers, "--dir", f"{ip}-{shard}"]
            command += ["--ip", ip, "--port", str(6379 + shard), "--sport", str(5001 + 10 * shard)]
            if self.is_guarded:
                command += ["--requirepass", PASSWORD]
            if self.has_tls:
                command += ["--tls-cert", self.path / "cert", "--tls-key", self.path / "key"]
            else:
                command += ["--bind", ip, "--protected-mode", "no"]
            (self.path / f"{ip}-{shard}").mkdir(exist_ok=True)
            with open(self.path / f"{ip}-{shard}.log", "ab") as log:
                options = {"stdout": log, "stderr": log, **self.process_options()}
                self.hosts[ip, shard] = subprocess.Popen(command, **options)

    def kill(self, ip, spared=()):
        """Kills the processes of one machine, except the hosts of the `spared` clusters."""
        doomed = [it for it in self.hosts if it[0] == ip and it[1] not in spared]
        hosts = [self.hosts.pop(it) for it in doomed]
        for host in hosts:
            lists = Path(f"/proc/{host.pid}/task").glob("*/children")
            for pid in [host.pid, *(int(pid) for it in lists for pid in it.read_text().split())]:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        for host in hosts:
            host.wait()

    def status(self, cluster):
        command = [self.program, "status", "--json", "--lb", f"{self.ips[0]}:{6379 + cluster}"]
        done = subprocess.run(command, capture_output=True, text=True, **self.process_options())
        return json.loads(done.stdout or "{}")

    def lead(self, cluster, ip):
        """Makes the host on the machine `ip` the leader of its cluster."""
        status = self.status(cluster)
        servers = status["servers"].items()
        (name,) = (name for name, it in servers if it["client"].startswith(f"{ip}:"))
        if status["leader"] != name:
            self.run(self.program, "transfer", name, "--lb", f"{ip}:{6379 + cluster}")

    def await_health(self):
        """Waits until each cluster has all its hosts, and can therefore lose any one of them."""
        deadline = time.monotonic() + 120
        for cluster in range(self.clusters):
            while not is_complete(status := self.status(cluster), len(self.ips)):
                if time.monotonic() > deadline:
                    raise Failed(f"cluster {cluster + 1} is incomplete: {status.get('findings')}")
                time.sleep(0.2)

    def await_all_hosts(self):
        """Waits until every machine lists the hosts of all shards as serving."""
        deadline = time.monotonic() + 60
        for ip in self.ips:
            listed = ""
            while listed.count(" connected") < self.shards * len(self.ips):
                if time.monotonic() > deadline:
                    logs = [it.read_text()[-1000:] for it in sorted(self.path.glob("*.log"))]
                    raise Failed("\n".join([f"{ip} does not list all hosts:", listed, *logs]))
                time.sleep(0.1)
                with contextlib.suppress(Failed):
                    listed = self.cli("cluster", "nodes", host=ip)
