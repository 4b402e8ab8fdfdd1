// BullMQ for tests/shipping/redis_migration/swap.rs: adds waiting, delayed and urgent jobs, or runs them.
//
//   node swapped_jobs.js HOST add|work

const { Queue, Worker } = require("bullmq");

const JOBS = 30;
const options = { connection: { host: process.argv[2], port: 6379 } };
const queue = new Queue("jobs", options);

async function add() {
  const kinds = [{}, { delay: 500 }, { priority: 1 }];
  for (let job = 0; job < JOBS; job++) await queue.add("run", { job }, kinds[job % kinds.length]);
}

async function work() {
  const runs = [];
  const worker = new Worker("jobs", async ({ data }) => runs.push(data.job), options);
  await new Promise((done) => worker.on("completed", () => runs.length >= JOBS && done()));
  await worker.close();
  console.log(`${runs.length} runs of ${new Set(runs).size} jobs, ${await queue.count()} left`);
}

(process.argv[3] === "add" ? add() : work()).then(() => queue.close());
