"""redis-py's cluster client, which is given only the first load balancer."""

import time

import redis
from place import ACCESS, HOST

client = redis.RedisCluster(HOST, 5002, **ACCESS)
while True:
    count = client.incr("redis-py")
    print(f"master {client.get_node_from_key('redis-py').port}\ndid {count}", flush=True)
    time.sleep(0.01)
