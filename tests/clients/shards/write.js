// Writes numbered keys with a cluster client for Node.js, or through a library that uses one.
// See ../run_shards.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const fs = require("node:fs");
const { createServer } = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const { createAdapter } = require("@socket.io/redis-adapter");
const { Queue, Worker } = require("bullmq");
const { Cluster } = require("ioredis");
const { createCluster } = require("redis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");

const { HOSTS, CA, PASSWORD: password } = process.env;
const nodes = HOSTS.split(" ").map((host) => ({ host, port: 6379 }));
const tls = CA && { ca: fs.readFileSync(CA) };

const report = (error) => console.log(String(error));

function ioredis() {
  return new Cluster(nodes, { redisOptions: { password, tls } }).on("error", report);
}

async function nodeRedis() {
  const rootNodes = nodes.map((socket) => ({ socket }));
  const defaults = { password, socket: CA ? { tls: true, ...tls } : {} };
  const client = createCluster({ rootNodes, defaults }).on("error", report);
  await client.connect();
  return client;
}

/** Starts a Socket.IO server with one connected client. */
async function socketServer() {
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const server = new Server(http, { adapter: createAdapter(ioredis(), ioredis()) });
  const socket = io(`http://127.0.0.1:${http.address().port}`);
  await once(socket, "connect");
  return { server, socket };
}

// Each entry returns a function that writes a key.
const WRITERS = {
  ioredis() {
    const client = ioredis();
    return (key, value) => client.set(key, value);
  },
  async "node-redis"() {
    const client = await nodeRedis();
    return (key, value) => client.set(key, value);
  },
  bullmq() {
    const connection = ioredis();
    const write = (job) => connection.set(job.name, job.data);
    const queues = ["{a}", "{b}", "{c}"].map((name) => {
      new Worker(name, write, { connection }).on("error", report);
      return new Queue(name, { connection }).on("error", report);
    });
    return (key, value) => queues[value % queues.length].add(key, value, { attempts: 10 });
  },
  async "socket.io"() {
    // With node-redis, the adapter misses the subscribers on replicas, also in Redis Cluster.
    const [sender, receiver] = [await socketServer(), await socketServer()];
    const client = ioredis();
    // The adapter offers no way to await its subscriptions.
    while ((await sender.server.of("/").adapter.serverCount()) < 2) await sleep(20);
    // This awaits as many answers as PUBSUB NUMSUB counts on all nodes together. It is checked only
    // once, because ioredis forgets a node that was down until it next reloads the slots.
    assert.equal((await sender.server.fetchSockets()).length, 2);
    return async (key, value) => {
      sender.server.emit(key);
      await once(receiver.socket, key, { signal: AbortSignal.timeout(5000) });
      await client.set(key, value);
    };
  },
};

async function main(name) {
  const write = await WRITERS[name]();
  for (let number = 1; ; await sleep(20)) {
    try {
      await write(`${name}:${number}`, String(number));
      console.log(`did ${number++}`);
    } catch (error) {
      report(error);
    }
  }
}

// Socket.IO's adapter does not await its calls of PUBLISH.
process.on("unhandledRejection", report);
main(process.argv[2]);
