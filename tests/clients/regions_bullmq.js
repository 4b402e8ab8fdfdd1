// BullMQ for tests/faults/regions.rs. The arguments are a task and the hosts of the sentinels.
//
//   flow    adds and runs jobs until its input ends; then each must have run once
//   fill    adds numbered jobs for ever, and prints each number once it is acknowledged
//   drain   runs the jobs that `fill` has left; their numbers must have no gap

const assert = require("node:assert");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const [task, ...hosts] = process.argv.slice(2);
const options = { connection: { name: "mymaster", sentinels: hosts.map((host) => ({ host, port: 26379 })) } };
const queue = new Queue("jobs", options).on("error", (error) => console.log(`error: ${error}`));
const ran = [];

function work() {
  const perform = async ({ data }) => void ran.push(data);
  new Worker("jobs", perform, { ...options, concurrency: 8 }).on("error", (error) => console.log(`error: ${error}`));
}

async function add(goesOn) {
  let count = 0;
  while (goesOn()) {
    await queue.add("numbered", ++count);
    console.log(`added ${count}.`);
    await sleep(10);
  }
  return count;
}

async function finish(count) {
  while (await queue.getJobCountByTypes("waiting", "active")) await sleep(20);
  assert.deepEqual(ran.sort((a, b) => a - b), Array.from({ length: count }, (_, at) => at + 1));
  console.log(`each ran once: ${count}`);
  process.exit(0);
}

const tasks = {
  async flow() {
    work();
    process.stdin.resume();
    await finish(await add(() => !process.stdin.readableEnded));
  },
  fill: () => add(() => true),
  async drain() {
    const count = await queue.getWaitingCount();
    work();
    await finish(count);
  },
};
tasks[task]();
