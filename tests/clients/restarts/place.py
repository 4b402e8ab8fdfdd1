"""Where the cluster is, and how to get in."""

import os

HOST = os.environ["HOST"]
SENTINELS = [(HOST, int(port)) for port in os.environ["SENTINELS"].split()]
CA, PASSWORD = os.environ.get("CA"), os.environ.get("PASSWORD")
ACCESS = {"password": PASSWORD, "ssl": True, "ssl_ca_certs": CA} if CA else {}
