// BullMQ: data and results of 20 MiB. With the argument `work`, this is a worker.

const assert = require("node:assert/strict");
const { randomBytes } = require("node:crypto");
const { Queue, QueueEvents, Worker } = require("bullmq");
const Redis = require("ioredis");
const { forbid, playRounds } = require("./ledger.js");

const options = { connection: { url: process.env.REDIS_URL } };

async function shout(job) {
  console.log("did", job.name);
  return job.data.text.toUpperCase();
}

async function produce() {
  const queue = forbid(new Queue("large", options), "error");
  const redis = new Redis(process.env.REDIS_URL);
  const events = new QueueEvents("large", { ...options, lastEventId: "0-0" });
  forbid(events, "error", "failed", "stalled");
  await playRounds(async (number) => {
    const text = randomBytes(10 << 20).toString("hex");
    console.log("expect", `job ${number}`);
    const job = await queue.add(`job ${number}`, { text });
    assert.ok((await job.waitUntilFinished(events)) === text.toUpperCase(), "its event");
    assert.ok((await queue.getJob(job.id)).returnvalue === text.toUpperCase(), "its hash");
    await job.remove();
    // Each result is in an event, too.
    await redis.xtrim("bull:large:events", "MAXLEN", 0);
  });
  await Promise.all([events.close(), queue.close(), redis.quit()]);
}

if (process.argv[2] === "work") {
  const worker = forbid(new Worker("large", shout, options), "error", "stalled");
  process.on("SIGTERM", () => worker.close());
} else {
  produce();
}
