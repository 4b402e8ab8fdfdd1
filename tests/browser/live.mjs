// The key browser follows changes by itself.

import assert from "node:assert/strict";

import { MARKUP, redis, send, set, userOf } from "./keys.mjs";
import { checkLook } from "./page.mjs";

/// Waits until the table has these keys, each with its type and length.
export const shows = (page, ...rows) => page.waitForFunction((wanted) =>
  [...document.querySelectorAll("#key-rows tr")]
    .map(({ cells }) => `${cells[0].textContent} ${cells[1].textContent} ${cells[2].textContent}`).join() === wanted, rows.join());

const hasValue = (page, value) =>
  page.waitForFunction((wanted) => document.getElementById("item-value").value === wanted, value);

const says = (page, id, text) => page.locator(id, { hasText: text }).waitFor();

async function checkRows(page, ip) {
  await redis(ip, "SET live/b 1", `HSET live/${MARKUP} f v`, "SET other 1", "SELECT 1", "SET live/c 1");
  await shows(page, "live/b string 1 B", `live/${MARKUP} hash 1`);
  await page.getByRole("button", { name: "live/b", exact: true }).focus();
  await redis(ip, "SET live/a 1", "SET live/b 123", `PEXPIRE live/${MARKUP} 50`, "EXPIRE live/b 86400");
  await shows(page, "live/a string 1 B", "live/b string 3 B");
  await says(page, "#key-rows tr:last-child td:last-child", /^in /);
  assert.equal(await page.locator(":focus").textContent(), "live/b");
  await send(ip, `mx live/\r\n${set("live/a", "1")}`);
  await shows(page, "live/a string 1 B");
}

async function checkItem(page, user, ip) {
  await user.open("live/a");
  await redis(ip, "SET live/a </textarea><b>");
  await hasValue(page, "</textarea><b>");
  await user.value.fill("mine");
  await redis(ip, "SET live/a theirs");
  await says(page, "#item-news", "The key has changed since you began to edit it.");
  assert.equal(await user.value.inputValue(), "mine");
  await user.click("live/a");
  await hasValue(page, "theirs");
}

async function checkFailover(page, store, ip) {
  const { leader, servers } = JSON.parse(store("status", "--json"));
  process.kill(servers[leader].pid, "SIGKILL");
  const until = performance.now() + 60_000;
  while (!(await redis(ip, "SET live/a later")).startsWith("+OK")) {
    assert.ok(performance.now() < until, "no new leader takes writes");
  }
  await hasValue(page, "later");
  store("addsrv", "--name", leader);
  await redis(ip, "DEL live/a");
  await says(page, "#item-news", "live/a is gone.");
  await shows(page);
}

async function checkFloods(page, ip, asked) {
  asked.length = 0;
  const began = performance.now();
  await send(ip, Array.from({ length: 2000 }, (_, number) => set("live/hot", "x".repeat(number === 1999 ? 7 : 1))).join(""));
  await shows(page, "live/hot string 7 B");
  assert.ok(asked.length <= 3 + (performance.now() - began) / 250, `${asked.length} requests`);
  await send(ip, Array.from({ length: 3000 }, (_, number) => set(`live/n${number}`, "x")).join(""));
  await says(page, "#keys-outcome", "The first");
  assert.ok(await page.locator("#key-rows tr").count() <= 300);
}

async function checkWithoutHistory(opened, user, store, ip) {
  const { page } = opened;
  store("config", "set", "history-size", "0");
  await redis(ip, "SET off/a 1");
  await user.search("off/", "1 key");
  await says(page, "#not-live", /^Live updates are unavailable.*history-size/);
  await checkLook(opened);
  await redis(ip, "SET off/b 1");
  store("config", "unset", "history-size");
  await shows(page, "off/a string 1 B", "off/b string 1 B");
  await page.locator("#not-live:empty").waitFor({ state: "attached" });
}

export async function checkLiveKeys(opened, store, ip) {
  const { page } = opened;
  const user = userOf(page);
  await user.search("live/", "No key starts with this prefix.");
  const asked = [];
  page.on("request", (request) => {
    const { pathname } = new URL(request.url());
    // The stream of the status reconnects whenever the port has closed it.
    if (pathname !== "/api/stream") asked.push(pathname);
  });
  await checkRows(page, ip);
  assert.deepEqual([...new Set(asked)], ["/api/watch"], "nothing was listed");
  await checkItem(page, user, ip);
  await checkFailover(page, store, ip);
  await checkFloods(page, ip, asked);
  await checkWithoutHistory(opened, user, store, ip);
}
