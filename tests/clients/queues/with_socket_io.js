// Two servers of Socket.IO, each with its own load balancer and one client. One has node-redis, and
// one has ioredis. Both clients get all broadcasts in order, and each server finds the other.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { createAdapter } = require("@socket.io/redis-adapter");
const { Redis } = require("ioredis");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");
const { forbid, playRounds, until } = require("./ledger.js");

const BROADCASTS = 5;

async function start(name, connect) {
  const [publisher, subscriber] = [await connect(), await connect()];
  for (const redis of [publisher, subscriber]) forbid(redis, "error", "reconnecting");
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const server = new Server(http, { adapter: createAdapter(publisher, subscriber) });
  server.on("who", (answer) => answer(name));
  // Its reply follows those to the adapter's subscriptions.
  await subscriber.ping();
  const client = forbid(io(`http://127.0.0.1:${http.address().port}`), "disconnect");
  const received = { a: 0, b: 0 };
  client.on("news", (sender, number) => {
    console.log("did", number, "from", sender, "at", name);
    assert.equal(number, received[sender]++);
  });
  await once(client, "connect");
  return { name, server, received };
}

async function round(number, own, other) {
  const end = (number + 1) * BROADCASTS;
  for (let news = end - BROADCASTS; news < end; news++) {
    for (const { name } of [own, other]) console.log("expect", news, "from", own.name, "at", name);
    own.server.emit("news", own.name, news);
  }
  // For these, the adapter awaits as many answers as PUBSUB NUMSUB says.
  assert.equal((await own.server.fetchSockets()).length, 2);
  assert.deepEqual(await own.server.serverSideEmitWithAck("who"), [other.name]);
  await until(() => [own, other].every(({ received }) => received[own.name] === end));
}

async function main() {
  const a = await start("a", () => createClient({ url: process.env.REDIS_URL }).connect());
  const b = await start("b", () => new Redis(process.env.OTHER_URL));
  await playRounds((number) => Promise.all([round(number, a, b), round(number, b, a)]));
  process.exit();
}

main();
