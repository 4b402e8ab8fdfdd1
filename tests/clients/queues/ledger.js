// What the programs in JavaScript tell ../run_queues.

const { existsSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");

exports.playRounds = async (round) => {
  for (let number = 0; !existsSync(process.env.UNTIL); number++) {
    await round(number);
    console.log("round");
    await sleep(20);
  }
};

exports.until = async (condition) => {
  while (!condition()) await sleep(10);
};

// These events of an emitter fail the test.
exports.forbid = (emitter, ...events) => {
  for (const event of events) emitter.on(event, (...details) => console.error(event, ...details));
  return emitter;
};
