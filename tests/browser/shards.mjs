// A deployment of three shards, of which only the first serves the dashboard.

import assert from "node:assert/strict";
import { connect } from "node:net";

import { MARKUP, userOf } from "./keys.mjs";
import { DESK, PHONE, checkLook, choose, open } from "./page.mjs";
import { showsQueues } from "./queues.mjs";
import { logIn } from "./session.mjs";

/// The client port of each shard, and a hash tag whose slot it owns.
const SHARDS = { 1: [5002, "{b}"], 2: [5012, "{c}"], 3: [5022, "{a}"] };

/// Sends commands to a shard, and returns the replies. `{}` in a command stands for the shard's hash tag.
async function send(ip, shard, ...lines) {
  const [port, tag] = SHARDS[shard];
  const socket = connect(port, ip).setEncoding("latin1");
  socket.write(["PING", ...lines, "QUIT", ""].join("\r\n").replaceAll("{}", tag));
  const replies = (await socket.toArray()).join("");
  assert.doesNotMatch(replies, /^-/m);
  return replies;
}

const says = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();

/// Returns a function that waits for one more event with this text than the page lists now.
async function expectEvent(page, hasText) {
  const events = page.locator("#timeline > li", { hasText });
  const listed = await events.count();
  return () => events.nth(listed).waitFor({ state: "attached" });
}

async function chooseShard(page, label) {
  await page.getByLabel("Shard", { exact: true }).selectOption({ label });
  await page.locator("body:not([data-old])").waitFor();
}

async function checkTotals(opened, ip) {
  const { page } = opened;
  await says(page, "#stored b", /^63$/);
  await says(page, "#shard-total", /0 is spread16,384 served63/);
  await says(page, "#voters", "3 of 3 live");
  await says(page, "#detail", "3 of 3 shards are serving.");
  await showsQueues(page, "longest-lists", "hidden key shard 1 1", "hidden key shard 2 2", "hidden key shard 3 3");
  assert.ok(await page.locator("#servers").isHidden(), "the servers of shard 1 are not those of the deployment");

  // Ten clients wait at shard 2, and twenty at shard 3. Shard 1 has none.
  const clients = [2, 3, 3].flatMap((shard) => Array.from({ length: 10 }, () => {
    const socket = connect(SHARDS[shard][0], ip).resume();
    socket.write(`PING\r\nBLPOP ${SHARDS[shard][1]}none 0\r\n`);
    return socket;
  }));
  try {
    await says(page, "#waiters", /^30$/);
    await says(page, "#connections b", /^3\d$/);
    await says(page, "#load-title", "Load of all shards");
    await checkLook(opened);
    await checkChoice(opened, ip);
  } finally {
    for (const client of clients) client.destroy();
  }
}

async function checkChoice(opened, ip) {
  const { page } = opened;
  await page.getByRole("link", { name: "Shard 2" }).click();
  const showsSecond = async () => {
    await says(page, "#stored b", /^21$/);
    await says(page, "#waiters", /^10$/);
    await says(page, "#connections b", /^1\d$/);
    await says(page, "#load-title", "Load of shard 2");
    await says(page, "#address", `${ip}:5012`);
    await says(page, "#rows", "leader");
    await showsQueues(page, "longest-lists", "hidden key 2");
  };
  await showsSecond();
  await checkLook(opened);
  await page.reload();
  await showsSecond();
  await choose(page, "Settings");
  await says(page, "#settings-shard", "shard 2");
  await says(page, "#node-rows", `${ip}:5012`);
  await choose(page, "Overview");
  await chooseShard(page, "Shard 1");
  await says(page, "#waiters", /^0$/);
  await chooseShard(page, "All shards");
}

/// The keys of all shards can be found, opened, changed, created and deleted.
async function checkSpreadKeys(opened, ip) {
  const { page } = opened;
  const user = userOf(page);
  await says(page, "#keys-outcome", /^63 keys$/);
  await says(page, "#placement", "Database 0 is spread over shards 1, 2, 3. Its list does not update by itself");
  for (const [, tag] of Object.values(SHARDS)) {
    await user.open(`${tag}jobs`);
    await says(page, "#element-rows", "job");
    await user.open(`${tag}0`);
    assert.equal(await user.value.inputValue(), "x");
  }
  await checkLook(opened);
  await user.value.fill(MARKUP);
  await user.click("Save");
  await user.says("The value is saved.");
  assert.ok((await send(ip, 3, "GET {}0")).includes(MARKUP));

  await user.create(`{c}${MARKUP}`, "created");
  await user.says("The key is created.");
  assert.match(await send(ip, 2, `GET {}${MARKUP}`), /created/);
  page.once("dialog", (dialog) => dialog.accept());
  await user.click("Delete");
  await user.says("The key is deleted.");
  await says(page, "#keys-outcome", /^63 keys$/);

  await user.search("{c}1", "11 keys");
  await page.getByLabel("Search by").selectOption("pattern");
  await user.search("*jobs", "3 keys");
  await user.search("", "63 keys");
}

/// The list of a whole database updates by itself, also after the database has moved.
async function checkWholeKeys(opened, store, ip) {
  const { page } = opened;
  const user = userOf(page);
  await page.getByLabel("Database", { exact: true }).selectOption("3");
  await says(page, "#placement", /^Database 3 is on shard 1\.$/);
  await send(ip, 1, "SELECT 3", "SET before x");
  await says(page, "#keys-outcome", /^1 key$/);
  store("shards", "move", "--database", "3", "--to", "3");
  await says(page, "#placement", /^Database 3 is on shard 3\.$/);
  await send(ip, 2, "SELECT 3", "HSET after field value");
  await user.open("after");
  await says(page, "#element-rows", "fieldvalue");
  await user.open("before");
  await user.value.fill("changed");
  await user.click("Save");
  await user.says("The value is saved.");
  assert.match(await send(ip, 3, "SELECT 3", "GET before", "FLUSHDB"), /changed/);
  await says(page, "#keys-outcome", "Database 3 has no keys yet.");
}

async function checkAdministrator(opened, store, ip) {
  const { page } = opened;
  await logIn(opened);
  await checkSpreadKeys(opened, ip);
  await checkWholeKeys(opened, store, ip);
  await choose(page, "Admin");
  await says(page, "#admin-view .notice", "only shard 1");
  await choose(page, "Overview");
  await says(page, "#shard-rows tr:last-child .databases", /^0 \(part\), 3$/);
  await showsQueues(page, "longest-lists", "{b}jobs shard 1 1", "{c}jobs shard 2 2", "{a}jobs shard 3 3");
  await choose(page, "Traffic");
  await send(ip, 3, ...Array(2000).fill("GET {}0"));
  await says(page, "#hot-keys tr:first-child", "{a}0shard 3");
  await choose(page, "Overview");
}

async function checkEvents(opened, store, ip) {
  const { page } = opened;
  store("shards", "move", "--key", "{c}", "--to", "3");
  await says(page, "#latest", "shard 2 has moved slot 7365 to shard 3");
  await says(page, "#shard-rows tr:last-child [data-label=Keys]", /^52$/);
  await says(page, "#stored b", /^63$/);

  // A failure within a shard is listed with the shard's number.
  const { lb, servers } = JSON.parse(store("status", "--json", "--lb", `${ip}:5022`));
  const silence = await expectEvent(page, "shard 3 srv-1 is silent");
  await whileFrozen(Object.values(servers)[0].pid, async () => {
    await silence();
    await says(page, "#findings .cause", /^shard 3 /);
  });
  await says(page, "#detail", "3 of 3 shards are serving.");

  const outage = await expectEvent(page, "shard 3 is down: none of its hosts replies");
  const recovery = await whileFrozen(lb.pid, async () => {
    await outage();
    await says(page, "#detail", "2 of 3 shards are serving.");
    await says(page, "#stored", /^11.*without shard 3/);
    await says(page, "#incomplete", "shard 3");
    await checkLook(opened);
    return expectEvent(page, "shard 3 is serving again");
  });
  await recovery();
  await says(page, "#stored b", /^63$/);

  await choose(page, "Events");
  await chooseShard(page, "Shard 2");
  const labels = await page.locator("#timeline > li:visible .shard").allTextContents();
  assert.deepEqual(new Set(labels), new Set(["shard 2"]));
  await says(page, "#timeline > li", "shard 2 has moved slot 7365");
  await checkLook(opened);

  // A page that shows a removed shard returns to the deployment.
  store("shards", "remove", "2");
  await says(page, "#timeline > li", "shard 2 has left the deployment");
  await page.waitForURL((address) => address.search === "");
  await choose(page, "Overview");
  await says(page, "#detail", "2 of 2 shards are serving.");
}

async function whileFrozen(pid, work) {
  process.kill(pid, "SIGSTOP");
  try {
    return await work();
  } finally {
    process.kill(pid, "SIGCONT");
  }
}

export async function checkShards(browser, { store, ip, url }) {
  // Shard N gets 10 N strings, and a list of N elements.
  for (const shard of [1, 2, 3]) {
    const strings = Array.from({ length: 10 * shard }, (_, number) => `SET {}${number} x`);
    await send(ip, shard, ...strings, `RPUSH {}jobs${" job".repeat(shard)}`);
  }
  const opened = await open(browser, url, DESK);
  await checkTotals(opened, ip);
  await checkAdministrator(opened, store, ip);
  await opened.page.setViewportSize(PHONE);
  await checkEvents(opened, store, ip);
  assert.deepEqual(opened.faults, []);
}
