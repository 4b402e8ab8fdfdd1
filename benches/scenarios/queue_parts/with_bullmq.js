// Empty jobs of BullMQ; see libraries.py.

const { createRequire } = require("node:module");

const { Queue, Worker } = createRequire(String(process.env.LIBRARIES))("bullmq");
const jobs = Number(process.env.JOBS);
const atOnce = Number(process.env.AT_ONCE);
const connection = { url: process.env.REDIS_URL };
const queue = new Queue("jobs", { connection, defaultJobOptions: { removeOnComplete: true } });

/** @param {unknown} why */
function fail(why) {
  console.error(why);
  process.exit(1);
}

async function add() {
  let next = 0;
  const produce = async () => {
    while (next < jobs) await queue.add("empty", { number: next++ });
  };
  await Promise.all(Array.from({ length: atOnce }, produce));
}

async function fill() {
  const due = { timestamp: Date.now(), delay: 1000 };
  let next = 0;
  const job = () => {
    const number = next++;
    return { name: "empty", data: { number }, opts: number < jobs / 10 ? due : {} };
  };
  const produce = async () => {
    while (next < jobs) await queue.addBulk(Array.from({ length: Math.min(500, jobs - next) }, job));
  };
  await Promise.all([produce(), produce()]);
}

async function work() {
  const runs = new Uint8Array(jobs);
  let completed = 0;
  /** @param {{data: {number: number}}} job */
  const perform = async ({ data }) => {
    if (runs[data.number]++) fail(`job ${data.number} has come twice`);
  };
  const stall = setTimeout(() => fail(`no more jobs after ${completed}`), 120_000);
  const worker = new Worker("jobs", perform, { connection, concurrency: atOnce });
  worker.on("error", (/** @type {Error} */ error) => console.log(error.message));
  await new Promise((resolve) => {
    worker.on("completed", () => (++completed === jobs ? resolve(null) : stall.refresh()));
  });
  const left = await queue.getJobCounts();
  if (Object.values(left).some(Boolean)) fail(left);
}

async function main() {
  await queue.waitUntilReady();
  const began = performance.now();
  /** @type {Record<string, () => Promise<void>>} */
  const modes = { add, fill, work };
  await modes[String(process.env.MODE)]();
  console.log((performance.now() - began) / 1000);
  process.exit();
}

main();
