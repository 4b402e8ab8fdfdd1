"""redis-py: pipelines of INCR. A long one takes several writes to its socket."""

import sys
import time

import redis
from place import ACCESS, HOST, SENTINELS
from redis.backoff import NoBackoff
from redis.retry import Retry

how, length = sys.argv[1], int(sys.argv[2])
if how == "sentinel":
    client = redis.Sentinel(SENTINELS, sentinel_kwargs=ACCESS).master_for("mymaster", **ACCESS)
elif how == "no-retries":
    client = redis.Redis(HOST, 5002, db=3, retry=Retry(NoBackoff(), 0), **ACCESS)
else:
    client = redis.Redis(HOST, 5002, **ACCESS)
while True:
    pipeline = client.pipeline(transaction=how == "multi")
    for _ in range(length):
        pipeline.incr(f"redis-py:{how}:{length}")
    try:
        print("did", pipeline.execute()[-1] / length, flush=True)
    except redis.ConnectionError:
        # It asks its sentinels again only for the next call.
        if how != "sentinel":
            raise
    time.sleep(0.002)
