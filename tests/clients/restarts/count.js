// ioredis through Sentinel. It sends without waiting for replies, so its connection is never idle.

const fs = require("node:fs");
const Redis = require("ioredis");

const { HOST: host, SENTINELS, CA, PASSWORD: password } = process.env;
const tls = CA && { ca: fs.readFileSync(CA) };
const client = new Redis({
  name: "mymaster",
  sentinels: SENTINELS.split(" ").map((port) => ({ host, port: Number(port) })),
  password,
  sentinelPassword: password,
  tls,
  sentinelTLS: tls,
  enableTLSForSentinelMode: Boolean(tls),
});
setInterval(async () => console.log(`did ${await client.incr("ioredis")}`), 10);
