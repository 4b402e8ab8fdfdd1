// The queues, and who sees their keys.

import assert from "node:assert/strict";
import { connect } from "node:net";

import { MARKUP, redis } from "./keys.mjs";
import { checkLook, choose } from "./page.mjs";

/// Waits for these rows. It leaves out the time for which a queue is undrained.
const shows = (page, id, ...rows) => page.waitForFunction(([id, wanted]) =>
  [...document.getElementById(id).rows]
    .map((row) => [...row.querySelectorAll("div, small:not(:empty), td:not([data-label=Undrained])")])
    .map((parts) => parts.map((it) => it.textContent).join(" ")).sort().join() === wanted, [id, rows.sort().join()]);

/// Calls `logIn` on its way.
export async function checkQueues(opened, store, ip, logIn) {
  const { page } = opened;
  await choose(page, "Overview");
  assert.ok(await page.locator("#queues").isHidden());
  await redis(ip, "RPUSH secret a b c", `RPUSH q:${MARKUP} a b`, `ZADD q:retry ${Date.now() - 1e8} due ${Date.now() + 1e8} later`,
    "SELECT 2", ...Array(3).fill("XADD q:events * f v"), "XGROUP CREATE q:events billing 0",
    "XGROUP CREATE q:events current $", "XREADGROUP GROUP billing ada COUNT 1 STREAMS q:events >");
  await shows(page, "longest-lists", "hidden key 3", "hidden key 2");
  await shows(page, "longest-streams", "hidden key database 2 3 2 1 2");
  store("config", "set", "public-queues", "q:*");
  await shows(page, "longest-lists", "hidden key 3", `q:${MARKUP} 2`);
  await shows(page, "longest-zsets", "q:retry 2 1");
  await shows(page, "longest-streams", "q:events database 2, group billing 3 2 1 2");
  const undrained = (hasText) => page.locator("#longest-zsets [data-label=Undrained]", { hasText }).waitFor();
  await undrained(/^\d+ (s|min)$/);
  await redis(ip, "ZPOPMIN q:retry");
  await undrained("–");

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
  await shows(page, "longest-lists", "secret 3", `q:${MARKUP} 2`);
  await shows(page, "longest-streams", "q:events database 2, group billing 3 2 1 2");
  await redis(ip, "FLUSHALL");
  await shows(page, "longest-lists", "There are none.");
  await choose(page, "Keys");
}
