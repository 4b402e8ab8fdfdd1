// ioredis's cluster client, which is given only the first load balancer.

const fs = require("node:fs");
const { Cluster } = require("ioredis");

const { HOST: host, CA, PASSWORD: password } = process.env;
const tls = CA && { ca: fs.readFileSync(CA) };
const client = new Cluster([{ host, port: 5002 }], { redisOptions: { password, tls } });

async function step() {
  const count = await client.incr("ioredis");
  console.log(`master ${client.slots[0][0].split(":")[1]}\ndid ${count}`);
  setTimeout(step, 10);
}
step();
