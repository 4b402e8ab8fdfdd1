// The key browser: a list filtered by database and by prefix or pattern, next to the open or new
// item. A watch keeps both up to date.

/** @import { Item, Row } from "./items.js" */
import { element, field, part, patch } from "./dom.js";
import { aboutElements, showElements } from "./elements.js";
import { bytes, count, hex, period } from "./format.js";
import * as items from "./items.js";
import { Listing } from "./listing.js";
import { onSubmit, session, tell } from "./session.js";
import { newsOf } from "./watch.js";

// The number of bytes shown of a binary value.
const DUMPED_BYTES = 1024;

// Delays between watch polls. The long one follows an error, a reload or a busy server.
const [SHORT_PAUSE_MS, LONG_PAUSE_MS] = [250, 2000];

let listing = new Listing(0, "");
/** @type {Map<string, Element>} */
const tableRows = new Map();
/** @type {Item | null} */
let shown = null;
/** Counts opened items, so that a late reply cannot replace a newer one. */
let opened = 0;
/** The value in the form before the user has edited it. */
let unedited = "";
/** Ends the watch. */
let watching = new AbortController();
/** The number of page and item reads in flight. The watch is paused until it is zero. */
let readings = 0;

/** @param {number} seconds */
const expiry = (seconds) => (seconds === Infinity ? "never" : `in ${period(seconds)}`);

/** @param {Row} row */
function lengthOf({ size, length }) {
  if (size !== null) return bytes(size);
  return length === null ? "" : count(length);
}

/** @param {Row} row */
function cellsOf(row) {
  const name = items.nameOf(row.key);
  const button = element("button", { type: "button", class: "key", title: name, "data-key": btoa(row.key) }, name);
  if (row.key === shown?.key) button.ariaCurrent = "true";
  return [
    element("th", { scope: "row" }, button),
    element("td", {}, row.type),
    element("td", { class: "number" }, lengthOf(row)),
    element("td", { class: "number" }, expiry(row.seconds)),
  ];
}

part("key-rows").addEventListener("click", ({ target }) => {
  const key = target instanceof HTMLElement ? target.dataset.key : undefined;
  const row = key === undefined ? undefined : listing.rows.get(atob(key));
  if (row) tell("item-outcome", () => open(row));
});

/** Renders the rows and returns a summary. Reuses elements to preserve focus. */
function draw() {
  for (const [key, tableRow] of tableRows) {
    if (listing.rows.has(key)) continue;
    tableRow.remove();
    tableRows.delete(key);
  }
  let next = part("key-rows").firstElementChild;
  for (const row of [...listing.rows.values()].sort((a, b) => (a.key < b.key ? -1 : 1))) {
    const tableRow = tableRows.get(row.key) ?? element("tr");
    tableRows.set(row.key, tableRow);
    patch(tableRow, ...cellsOf(row));
    if (tableRow === next) next = next.nextElementSibling;
    else part("key-rows").insertBefore(tableRow, next);
  }
  part("more").hidden = listing.pages === 0 || !listing.hasMore;
  return listing.trouble ? `${summary()} (${listing.trouble})` : summary();
}

function summary() {
  const { db, prefix, pattern, hasMore, rows: { size } } = listing;
  if (size) return `${hasMore ? "The first " : ""}${size} key${size === 1 ? "" : "s"}`;
  if (hasMore) return "No key was found so far.";
  if (pattern !== null) return "No key matches this.";
  return prefix ? "No key starts with this prefix." : `Database ${db} has no keys yet.`;
}

/**
 * Loads the next page of a listing and displays it.
 * @param {Listing} asked
 */
const list = (asked) => reading(async () => {
  listing = asked;
  await asked.addPage();
  // A new listing's watch does not report earlier changes to the open item.
  if (asked.pages === 1 && asked.place !== null) await refreshItem();
  return asked === listing ? draw() : part("keys-outcome").textContent ?? "";
});

const listAgain = () => tell("keys-outcome", () => list(listing.anew()));

const isSeen = () => "loggedIn" in document.body.dataset && location.hash === "#keys";

/**
 * Pauses the watch while `work` runs. The watch then resumes from its position, so it misses no
 * change made after `work` read the data.
 * @template T
 * @param {() => Promise<T>} work
 */
async function reading(work) {
  readings += 1;
  watching.abort();
  try {
    return await work();
  } finally {
    readings -= 1;
    watchAgain();
  }
}

/** Restarts the watch, unless the tab is hidden: browsers allow six connections per origin. */
function watchAgain() {
  watching.abort();
  watching = new AbortController();
  if (readings === 0 && listing.pages > 0 && isSeen() && !document.hidden) watch(watching.signal);
}

/** @param {AbortSignal} signal */
async function watch(signal) {
  while (!signal.aborted) {
    let [pause, trouble] = [LONG_PAUSE_MS, ""];
    try {
      pause = await step(signal);
    } catch (error) {
      trouble = `Live updates are unavailable. ${error instanceof Error ? error.message : error}`;
    }
    if (!signal.aborted) patch(part("not-live"), ...(trouble ? [trouble] : []));
    await new Promise((wake) => {
      setTimeout(wake, pause);
    });
  }
}

/**
 * Waits for changes and displays them. Returns the delay before the next poll.
 * @param {AbortSignal} signal
 */
async function step(signal) {
  const followed = listing;
  // After an error, check for recovery with a poll that returns immediately.
  if (part("not-live").textContent) {
    const { trouble } = await newsOf(new Listing(0, ""), undefined, signal);
    if (trouble) throw new Error(trouble);
    patch(part("not-live"));
  }
  const news = await newsOf(followed, shown?.key, signal);
  if (signal.aborted) return 0;
  if (news.trouble) throw new Error(news.trouble);
  const isWhole = followed.place !== null && !news.isStale && followed.apply(news);
  const current = isWhole ? followed : await followed.renewed();
  if (news.itemChanged || !isWhole) await refreshItem();
  if (signal.aborted) return 0;
  if (isWhole) current.place = news.place;
  listing = current;
  patch(part("keys-outcome"), draw());
  part("keys-outcome").classList.remove("failed");
  return isWhole && !news.isCrowded ? SHORT_PAUSE_MS : LONG_PAUSE_MS;
}

function markOpen() {
  const key = shown && btoa(shown.key);
  for (const button of part("key-rows").querySelectorAll("button")) {
    button.ariaCurrent = button.dataset.key === key ? "true" : null;
  }
}

/**
 * @param {"no-item" | "item" | "new-item"} pane
 * @param {Item | null} item
 */
function show(pane, item = null) {
  opened += 1;
  shown = item;
  part("item-news").textContent = "";
  for (const id of ["no-item", "item", "new-item"]) part(id).hidden = id !== pane;
  markOpen();
  // On a phone, the pane is below the list.
  if (pane !== "no-item") part(pane).scrollIntoView({ block: "nearest" });
}

/**
 * Returns the display form of a value and, if it is not editable, the reason.
 * @param {Uint8Array} value
 */
function view(value) {
  const text = items.textOf(value);
  if (text === null || /[^\P{Cc}\t\r\n]/u.test(text)) {
    const dump = Array.from(value.subarray(0, DUMPED_BYTES), hex).join(" ");
    const first = value.length > DUMPED_BYTES ? `its first ${bytes(DUMPED_BYTES)}` : "its bytes";
    return [dump, `It is not text. These are ${first} in hexadecimal.`];
  }
  if (value.length > items.MAX_VALUE_BYTES) {
    return [text.slice(0, items.MAX_VALUE_BYTES), "This value is too large to edit here. Only its beginning is shown."];
  }
  return [text, text.includes("\r") ? "This value cannot be edited here: a browser would change its line endings." : ""];
}

/** @param {Parameters<typeof items.read>[0]} listed */
const open = (listed) => reading(async () => {
  const turn = ++opened;
  const item = await items.read(listed);
  if (turn !== opened) return;
  fill(item);
  show("item", item);
  part("elements").scrollTop = 0;
});

/** @param {(item: Item) => string[]} cursorsOf those of the page to show */
const turnPage = (cursorsOf) => tell("item-outcome", async () => {
  if (shown) await open({ ...shown, cursors: cursorsOf(shown) });
});
part("earlier").addEventListener("click", () => turnPage(({ cursors }) => cursors.slice(0, -1)));
part("later").addEventListener("click", () => turnPage(({ cursors, next }) => (next === null ? cursors : [...cursors, next])));

/**
 * Puts an item into its form.
 * @param {Item} item
 */
function fill(item, keepsValue = false) {
  const isString = item.type === "string";
  const [text, why] = isString ? view(item.value) : ["", aboutElements(item)];
  const left = (item.expires - performance.now()) / 1000;
  const expires = left === Infinity ? "never expires" : `expires ${expiry(left)}`;
  part("item-title").textContent = items.nameOf(item.key);
  part("item-facts").textContent = `A ${item.type === "zset" ? "sorted set" : item.type} of ${bytes(item.size)}, flags ${item.flags}, ${expires}. ${why}`;
  [part("string-value").hidden, part("collection").hidden] = [!isString, isString];
  showElements(item);
  field("item-value").readOnly = part("save").hidden = why !== "";
  if (keepsValue) return;
  field("item-value").value = text;
  unedited = field("item-value").value;
}

/**
 * Reloads the open item. An edited value keeps its old CAS token, so saving it cannot overwrite a
 * newer value.
 */
async function refreshItem() {
  const before = shown;
  if (!before) return;
  const item = await items.find(before);
  if (shown !== before) return;
  const isSame = item?.cas === before.cas;
  if (!isSame && field("item-value").value !== unedited) {
    patch(part("item-news"), `The key ${item ? "has changed" : "is gone"} since you began to edit it.`);
  } else if (item) {
    fill(item, isSame);
    shown = item;
  } else {
    show("no-item");
    part("item-news").textContent = `${items.nameOf(before.key)} is gone.`;
  }
}

onSubmit("item", "item-outcome", async () => {
  const [item, turn] = [shown, opened];
  if (!item) return;
  await items.replace(item, field("item-value").value);
  if (turn === opened) await open(item);
  await listAgain();
  return "The value is saved.";
});

part("delete").addEventListener("click", () => tell("item-outcome", async () => {
  const item = shown;
  if (!item || !confirm(`Delete ${items.nameOf(item.key)}?`)) return;
  await items.remove(item);
  if (shown?.key === item.key || part("item-news").textContent) show("no-item");
  part("prefix").focus();
  await listAgain();
  return "The key is deleted.";
}));

part("new").addEventListener("click", () => {
  field("new-key").value = field("search-kind").value === "prefix" ? field("prefix").value : "";
  field("new-value").value = field("new-expiry").value = part("item-outcome").textContent = "";
  show("new-item");
  part("new-key").focus();
});
part("cancel").addEventListener("click", () => {
  part("item-outcome").textContent = "";
  show("no-item");
  part("new").focus();
});

onSubmit("new-item", "item-outcome", async () => {
  const [{ db }, amount] = [listing, field("new-expiry").value];
  const seconds = amount ? Number(amount) * Number(field("new-unit").value) : Infinity;
  const key = await items.create(db, field("new-key").value, field("new-value").value, seconds);
  if (listing.pattern !== null || !key.startsWith(listing.prefix)) listing = new Listing(listing.db, (field("prefix").value = ""));
  if (db === listing.db) await open({ db, key, type: "string" });
  await listAgain();
  return "The key is created.";
});

part("search").addEventListener("submit", (event) => {
  event.preventDefault();
  tell("keys-outcome", () => {
    const typed = items.keyOf(field("prefix").value);
    const isPattern = typed !== "" && field("search-kind").value === "pattern";
    return list(isPattern ? new Listing(listing.db, "", typed) : new Listing(listing.db, typed));
  });
});

function labelSearch() {
  const label = field("search-kind").value === "pattern" ? "Keys that match" : "Keys that begin with";
  field("prefix").placeholder = part("prefix").ariaLabel = label;
}
part("search-kind").addEventListener("change", labelSearch);
part("more").addEventListener("click", () => tell("keys-outcome", () => list(listing)));

part("database").append(...Array.from({ length: items.DATABASES }, (_, db) => element("option", { value: db }, `DB ${db}`)));
part("database").addEventListener("change", () => {
  listing = listing.anew(Number(field("database").value));
  part("item-outcome").textContent = "";
  draw();
  show("no-item");
  listAgain();
});

/** Lists keys only when the view is visible, because listing makes servers index all keys. */
function listIfSeen() {
  if (isSeen()) listAgain();
  else watching.abort();
}
document.addEventListener("visibilitychange", watchAgain);
session.addEventListener("login", listIfSeen);
addEventListener("hashchange", listIfSeen);
session.addEventListener("logout", () => {
  watching.abort();
  listing = new Listing(0, "");
  draw();
  field("database").value = "0";
  show("no-item");
  for (const id of ["not-live", "element-rows", "item-title", "item-facts", "item-outcome"]) part(id).replaceChildren();
  for (const id of ["prefix", "item-value", "new-key", "new-value"]) field(id).value = "";
});
