"""Celery through Sentinel: numbered tasks."""

import itertools
import os
import ssl
import time

from celery import Celery
from place import ACCESS, CA, PASSWORD, SENTINELS

login = f":{PASSWORD}@" if PASSWORD else ""
urls = (f"sentinel://{login}{host}:{port}" for host, port in SENTINELS)
app = Celery("with_celery", broker=";".join(urls))
app.conf.broker_transport_options = {"master_name": "mymaster", "sentinel_kwargs": ACCESS}
if CA:
    app.conf.broker_use_ssl = {"ssl_ca_certs": CA, "ssl_cert_reqs": ssl.CERT_REQUIRED}


@app.task
def echo(number):
    os.write(1, f"did {number}\n".encode())


if __name__ == "__main__":
    for number in itertools.count(1):
        echo.delay(number)
        time.sleep(0.1)
