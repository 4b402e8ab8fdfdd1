// What the page makes of the states in states.mjs.

import assert from "node:assert/strict";

import { DESK, PHONE, checkFit, checkLook, choose, open, rowOf } from "./page.mjs";
import { NO_LEADER, STATES } from "./states.mjs";

/// Sends an update, and reads the page before anything else happens: the texts for each selector.
const read = (page, update, ...selectors) => page.evaluate(([next, all]) => {
  window.update = next;
  window.send();
  return all.map((selector) => [...document.querySelectorAll(selector)].map(({ textContent }) => textContent));
}, [update, selectors]);

async function checkFindings({ page }) {
  for (const [name, headline, short] of [
    ["well", "The cluster is healthy", "Healthy"],
    ["young", "The cluster is healthy", "Healthy"],
    ["degraded", "The cluster needs attention", "2 problems"],
    ["full", "The cluster has a critical problem", "1 problem"],
  ]) {
    const shown = await read(page, STATES[name], "#state", "#health", "#findings .badge");
    assert.deepEqual(shown, [[headline], [short], STATES[name].findings.map(({ severity }) => severity)]);
  }
  assert.deepEqual(await read(page, STATES.degraded, "#findings code", "#voters *", "#backups *"), [
    ["store addsrv", "store config set voters 2"],
    ["2 of 2 live", "3 wanted, a majority is 2"],
    ["12 min ago", "41 MiB, one every 1 h"],
  ]);
  const [conflicts] = await read(page, STATES.degraded, "#setting-rows small");
  assert.deepEqual(conflicts, ["srv-1 was started with 2 MiB"]);
  const [state] = await read(page, { ...STATES.leaderless, findings: [] }, "#health");
  assert.deepEqual(state, ["Healthy"], "the page has no judgement of its own");
}

/// The backup of a deployment is as old as that of its worst shard.
async function checkTotals({ page }) {
  assert.deepEqual(await read(page, STATES.sharded, "#backups *", "#stored *", "#shard-rows .slots", "#waiters"), [
    ["50 min ago", "oldest, shard 2: 41 MiB, one every 1 h"],
    ["240.8K", "82 MiB, without shard 3"],
    ["4,096 scattered slotsmoving 9 scattered slots to shard 2 (40%)", "8192–12287", "12288–16383"],
    ["50"],
  ]);
}

/// Whole databases do not count as hash slots, also while they move.
async function checkDatabases({ page }) {
  assert.deepEqual(await read(page, STATES.sharded, "#shards .databases"), [
    ["0 (part), 1–2, 4–255", "0 (part), 3moving database 3 to shard 1 (0%)", "0 (part)", "0 is spread"],
  ]);
  assert.deepEqual(await read(page, STATES.grown, "#shards .databases", "#shards .slots", "#placement"), [
    ["0–2, 4–255moving databases 0–2 to shard 3 (40%)", "3", "none", "0 is whole"],
    ["0–16383", "none", "none", "16,384 served"],
    ["Database 0 is on shard 1, and is moving to shard 3."],
  ]);

  // The shards of release 1.1.0 have no whole databases.
  const old = structuredClone(STATES.sharded);
  for (const shard of old.status.shards) shard.databases = [];
  const notice = "#upgrading:not([hidden]) b";
  assert.deepEqual([await read(page, old, notice), await read(page, STATES.sharded, notice)], [[["shard 1"]], [[]]]);
}

/// A stuck queue comes before a longer one, and so does a stream whose group is behind.
async function checkStuck({ page }) {
  assert.deepEqual(await read(page, STATES.well, "#queues th div", "#queues [data-state=warning] > *"), [
    ["queue:mailers", "queue:default", "celery", "hidden key", "retry", "orders", "bull:video:events"],
    ["queue:mailers", "3,112", "15 min"],
  ]);
}

async function checkCharts({ page }) {
  for (const [name, title, first] of [["young", "19 s", "12:30:05"], ["well", "5 min", "12:26"]]) {
    const [titles, times, amounts] = await read(page, STATES[name], "#load-title", "#operations .time", "#operations .amount");
    assert.deepEqual([titles, times[0], amounts], [[`Load of the last ${title}`], first, ["0", "6K", "12K"]]);
    const [trace, grid] = await page.evaluate(() =>
      [".trace", ".grid"].map((kind) => document.querySelector(`#operations ${kind}`).getBBox().width));
    assert.ok(Math.abs(trace - grid) < 1, `${name}: the line takes ${trace} of ${grid} px`);
    // The next state has older samples.
    await page.reload();
    await page.locator("#health[data-state]").waitFor();
  }
  assert.deepEqual(await read(page, STATES.full, "#errors b"), [["2.3K"]]);
}

async function checkFailover({ page }) {
  const texts = "#timeline > li > div > span:not(.badge)";
  const [[waiting]] = await read(page, { ...STATES.well, events: [NO_LEADER] }, texts);
  assert.equal(waiting, "no leader");
  // A page that connects again gets all events again.
  await read(page, STATES.failover);
  const [events, steps, marks] = await read(page, STATES.failover, texts, ".steps li", "#latency .mark");
  assert.deepEqual(events, STATES.failover.events.map(({ text }) => text).reverse());
  assert.deepEqual([steps.length, marks.length], [2, 1]);
  const colour = (name) => rowOf(page, name).locator(".number").first().evaluate((cell) => getComputedStyle(cell).color);
  assert.notEqual(await colour("srv-2"), await colour("srv-3"));
  assert.deepEqual(await read(page, STATES.failover, "#rows .role"), [["leader", "down", "follower"]]);
}

/// Advice can be copied while updates come.
async function checkSelection({ page }) {
  await page.locator("#findings code").selectText();
  await read(page, STATES.failover);
  assert.equal(await page.evaluate(() => getSelection().toString()), "store start srv-2");
}

async function checkSilence(opened) {
  const { page } = opened;
  await read(page, null);
  await page.locator("[data-old] #state", { hasText: "The load balancer does not answer" }).waitFor();
  await checkLook(opened);
  assert.deepEqual(await read(page, STATES.well, "#health", "[data-old]"), [["Healthy"], []]);
}

async function checkHostile(opened) {
  const [made, [cause]] = await read(opened.page, STATES.hostile, "main img", ".cause");
  assert.deepEqual(made, []);
  assert.ok(cause.startsWith(`<img src=x onerror="document.title='run'">\\u{202e}\\x1b[2J`), cause);
  for (const view of ["Events", "Settings", "Keys"]) {
    await choose(opened.page, view);
    await checkLook(opened);
  }
  await opened.page.getByText("This view is turned off").waitFor();
}

export async function checkStates(browser, url) {
  for (const view of [DESK, PHONE]) {
    const opened = await open(browser, url, view, STATES.forming);
    if (view === DESK) {
      await checkCharts(opened);
      await checkFindings(opened);
      await checkStuck(opened);
      await checkTotals(opened);
      await checkDatabases(opened);
      await opened.page.reload();
      await opened.page.locator("#health[data-state]").waitFor();
      await read(opened.page, STATES.well);
      await checkFailover(opened);
      await checkSelection(opened);
      await checkSilence(opened);
    }
    for (const [name, state] of Object.entries(STATES)) {
      await read(opened.page, state);
      // These two have all colours.
      await (["degraded", "leaderless"].includes(name) ? checkLook : checkFit)(opened);
    }
    await checkHostile(opened);
    await opened.page.context().close();
  }
}
