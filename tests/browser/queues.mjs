// The longest lists and streams, and who sees their keys.

import assert from "node:assert/strict";
import { connect } from "node:net";

import { MARKUP, redis } from "./keys.mjs";
import { checkLook, choose } from "./page.mjs";

const shows = (page, id, ...rows) => page.waitForFunction(([id, wanted]) =>
  [...document.getElementById(id).rows]
    .map(({ cells }) => [...cells].map((cell) => cell.textContent).join(" ")).join() === wanted, [id, rows.join()]);

/// Calls `logIn` on its way.
export async function checkQueues(opened, store, ip, logIn) {
  const { page } = opened;
  await choose(page, "Overview");
  assert.ok(await page.locator("#queues").isHidden());
  await redis(ip, "RPUSH secret a b c", `RPUSH q:${MARKUP} a b`, "SELECT 2", "XADD q:events * f v");
  await shows(page, "longest-lists", "hidden key 0 3", "hidden key 0 2");
  store("config", "set", "public-queues", "q:*");
  await shows(page, "longest-lists", "hidden key 0 3", `q:${MARKUP} 0 2`);
  await shows(page, "longest-streams", "q:events 2 1");

  const clients = [[5002, "BLPOP none 0"], [7001, "BLPOP none 0"], [5002, "SUBSCRIBE news"]].map(([port, line]) => {
    const socket = connect(port, ip).resume();
    socket.write(`PING\r\n${line}\r\n`);
    return socket;
  });
  try {
    await page.locator("#waiters", { hasText: /^2$/ }).waitFor();
    await page.locator("#subscribers", { hasText: /^1$/ }).waitFor();
  } finally {
    for (const client of clients) client.destroy();
  }
  await checkLook(opened);

  await logIn(opened);
  await choose(page, "Overview");
  await shows(page, "longest-lists", "secret 0 3", `q:${MARKUP} 0 2`);
  await redis(ip, "FLUSHALL");
  await shows(page, "longest-lists", "There are none.");
  await choose(page, "Keys");
}
