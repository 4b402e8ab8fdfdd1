"""Writes numbered keys with the cluster client of redis-py or Valkey GLIDE. See ../run_shards."""

import asyncio
import itertools
import os
import sys
from pathlib import Path

import glide
from redis.cluster import ClusterNode, RedisCluster

HOSTS = os.environ["HOSTS"].split()
CA, PASSWORD = os.environ.get("CA"), os.environ.get("PASSWORD")


async def with_redis_py():
    access = {"password": PASSWORD, "ssl": True, "ssl_ca_certs": CA} if CA else {}
    client = RedisCluster(startup_nodes=[ClusterNode(host, 6379) for host in HOSTS], **access)
    return lambda key, value: asyncio.to_thread(client.set, key, value)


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
    write = await {"redis-py": with_redis_py, "glide": with_glide}[name]()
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
