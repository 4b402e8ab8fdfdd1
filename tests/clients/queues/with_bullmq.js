// BullMQ: delays, priorities, retries, flows and events. With the argument `work`, this is a worker.

const assert = require("node:assert/strict");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
const { forbid, playRounds, until } = require("./ledger.js");

const queueName = "jobs";
const options = { connection: { url: process.env.REDIS_URL } };

async function perform(job) {
  console.log("did", job.name, "attempt", job.attemptsMade + 1);
  if (job.attemptsMade + 1 < job.opts.attempts) throw new Error("planned");
  if (job.data.children) {
    assert.deepEqual(Object.values(await job.getChildrenValues()).sort(), job.data.children);
  }
  return job.name;
}

function work() {
  const worker = forbid(new Worker(queueName, perform, options), "error", "stalled");
  process.on("SIGTERM", () => worker.close());
}

async function produce() {
  const queue = forbid(new Queue(queueName, options), "error");
  const flows = forbid(new FlowProducer(options), "error");
  // From the first event on, as jobs may complete before it listens.
  const events = new QueueEvents(queueName, { ...options, lastEventId: "0-0" });
  const pending = new Set();
  let jobs = 0;
  forbid(events, "error", "failed", "stalled").on("completed", ({ returnvalue: name }) => {
    console.log("did", name, "event");
    pending.delete(name);
  });
  const expected = (name, attempts = 1) => {
    for (let n = 1; n <= attempts; n++) console.log("expect", name, "attempt", n);
    console.log("expect", name, "event");
    pending.add(name);
    jobs++;
    return name;
  };
  await playRounds(async (number) => {
    const children = [expected(`child-1 ${number}`), expected(`child-2 ${number}`)];
    await Promise.all([
      queue.add(expected(`plain ${number}`), {}),
      queue.add(expected(`delayed ${number}`), {}, { delay: 200, priority: 1 }),
      queue.add(expected(`retried ${number}`, 2), {}, { attempts: 2, backoff: 50 }),
      flows.add({
        name: expected(`parent ${number}`),
        queueName,
        data: { children },
        children: children.map((name) => ({ name, queueName })),
      }),
    ]);
    await until(() => pending.size === 0);
  });
  const counts = Object.entries(await queue.getJobCounts()).filter(([, count]) => count);
  assert.deepEqual(counts, [["completed", jobs]]);
  await Promise.all([queue.close(), flows.close(), events.close()]);
}

if (process.argv[2] === "work") work();
else produce();
