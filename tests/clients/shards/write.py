"""Writes numbered keys with the cluster client of redis-py or Valkey GLIDE, or with the plain
client of redis-py. See ../run_shards."""

import asyncio
import collections
import itertools
import os
import sys
from pathlib import Path

import glide
import redis
from redis.cluster import ClusterNode, RedisCluster

HOSTS = os.environ["HOSTS"].split()
CA, PASSWORD = os.environ.get("CA"), os.environ.get("PASSWORD")
ACCESS = {"password": PASSWORD, "ssl": True, "ssl_ca_certs": CA} if CA else {}


async def with_redis_py():
    client = RedisCluster(startup_nodes=[ClusterNode(host, 6379) for host in HOSTS], **ACCESS)
    return lambda key, value: asyncio.to_thread(client.set, key, value)


async def with_plain_client():
    """Uses database 1. Like a TCP proxy, it turns to the next host if its host is down."""
    clients = collections.deque(redis.Redis(host, db=1, **ACCESS) for host in HOSTS)

    async def write(key, value):
        try:
            await asyncio.to_thread(clients[0].set, key, value)
        except redis.ConnectionError:
            clients.rotate()
            raise

    return write


async def with_glide():
    access = {}
    if CA:
        tls = glide.TlsAdvancedConfiguration(root_pem_cacerts=Path(CA).read_bytes())
        access = {
            "use_tls": True,
            "credentials": glide.ServerCredentials(PASSWORD),
            "advanced_config": glide.AdvancedGlideClusterClientConfiguration(tls_config=tls),
        }
    addresses = [glide.NodeAddress(host, 6379) for host in HOSTS]
    configuration = glide.GlideClusterClientConfiguration(addresses, **access)
    return (await glide.GlideClusterClient.create(configuration)).set


async def main(name):
    connect = {"redis-py": with_redis_py, "plain": with_plain_client, "glide": with_glide}[name]
    write = await connect()
    for number in itertools.count(1):
        while True:
            await asyncio.sleep(0.02)
            try:
                await write(f"{name}:{number}", str(number))
                break
            except Exception as error:
                print(repr(error), flush=True)
        print("did", number, flush=True)


asyncio.run(main(sys.argv[1]))
