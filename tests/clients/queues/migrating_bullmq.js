// A BullMQ application that is migrated from a running server to the store, as an operator would.
//
//   node migrating_bullmq.js STORE SOURCE LOAD-BALANCER

const assert = require("node:assert/strict");
const { spawn } = require("node:child_process");
const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const { until } = require("./ledger.js");

const [store, source, balancer] = process.argv.slice(2);
const expected = [];
const runs = [];
let jobs = 0;

// Every fifth job fails once, and every tenth waits for longer than the pause.
function nextJob() {
  const number = jobs++;
  const attempts = number % 5 ? 1 : 2;
  for (let attempt = 0; attempt < attempts; attempt++) expected.push(`${number}/${attempt}`);
  const delay = number % 10 === 3 ? 2500 : 0;
  return { name: `${number}`, opts: { attempts, delay, priority: number % 3, backoff: 200 } };
}

function start(address) {
  const options = { connection: { url: `redis://${address}` } };
  const perform = async (job) => {
    runs.push({ what: `${job.name}/${job.attemptsMade}`, at: performance.now() });
    await sleep(5);
    if (job.attemptsMade + 1 < job.opts.attempts) throw new Error("planned");
  };
  const queue = new Queue("jobs", options);
  const worker = new Worker("jobs", perform, { ...options, concurrency: 4 });
  for (const emitter of [queue, worker]) {
    emitter.on("error", (error) => {
      console.error(error);
      process.exit(1);
    });
  }
  let isProducing = true;
  const producing = (async () => {
    for (; isProducing; await sleep(15)) await queue.addBulk([nextJob(), nextJob()]);
  })();
  const stopProducing = () => {
    isProducing = false;
    return producing;
  };
  return { queue, worker, stopProducing };
}

function moreRuns() {
  const wanted = runs.length + 200;
  return until(() => runs.length >= wanted);
}

async function main() {
  const before = start(source);
  await moreRuns();
  const words = ["migrate", "--from", `redis://${source}`, "--follow", "--lb", balancer];
  const migrate = spawn(store, words, { stdio: ["pipe", "pipe", "inherit"] });
  process.on("exit", () => migrate.kill("SIGKILL"));
  process.on("SIGTERM", () => process.exit(1));
  let said = "";
  migrate.stdout.on("data", (text) => (said += text));
  const ended = once(migrate, "close").then(([code]) => assert.equal(code, 0, said));
  await until(() => said.includes("In step"));
  await moreRuns();

  await Promise.all([before.worker.close(), before.stopProducing()]);
  await before.queue.addBulk(Array.from({ length: 50 }, nextJob));
  await before.queue.close();
  const done = runs.length;
  const open = expected.length - done;
  migrate.stdin.end("\n");
  await ended;

  const after = start(balancer);
  await moreRuns();
  await after.stopProducing();
  while ((await after.queue.count()) || runs.length < expected.length) await sleep(50);
  await after.worker.close();
  assert.equal(await after.queue.getCompletedCount(), jobs);
  await after.queue.close();
  assert.deepEqual(runs.map((run) => run.what).sort(), expected.sort());
  const pause = Math.round(runs[done].at - runs[done - 1].at);
  console.log(`${jobs} jobs, ${open} runs open at the switch, a pause of ${pause} ms`);
}

main();
