// BullMQ for benches/run outages. With the argument `work`, this is a worker.

const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const sentinels = process.env.SENTINELS.split(" ")
  .map((address) => address.split(":"))
  .map(([host, port]) => ({ host, port: Number(port) }));
const options = { connection: { name: "mymaster", sentinels } };
const report = (error) => console.log(String(error));

async function perform({ data }) {
  await sleep(50);
  console.log(`did ${data.job}`);
}

async function produce() {
  const queue = new Queue("jobs", options).on("error", report);
  const kinds = {
    plain: ([job]) => queue.add("sleep", { job }),
    bulk: (jobs) => queue.addBulk(jobs.map((job) => ({ name: "sleep", data: { job } }))),
    scheduled: ([job]) => queue.add("sleep", { job }, { delay: 2000 }),
  };
  for await (const line of createInterface({ input: process.stdin })) {
    const [kind, ...jobs] = line.split(" ");
    try {
      await kinds[kind](jobs);
      console.log("acknowledged");
    } catch (error) {
      report(error);
      console.log("failed");
    }
  }
}

if (process.argv[2] === "work") new Worker("jobs", perform, options).on("error", report);
else produce();
