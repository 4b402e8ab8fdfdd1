// The key browser: a list filtered by database and by prefix or pattern, next to the open or new
// item. A watch keeps both up to date, unless the database is spread over shards.

/** @import { Item } from "./items.js" */
import { element, field, part, patch } from "./dom.js";
import { aboutElements, showElements } from "./elements.js";
import { expiryPhrase } from "./expiry.js";
import { bytes, hex } from "./format.js";
import * as items from "./items.js";
import { focusKeys, markOpen, onOpen, showKeys } from "./keytable.js";
import { Listing } from "./listing.js";
import { keyOf, nameOf, patternOf, textOf } from "./names.js";
import { describePlacement, isSpread, isUpgrading, placement } from "./placement.js";
import { isLoggedIn, messageOf, onSubmit, session, tell } from "./session.js";
import { newsOf } from "./watch.js";

// The number of bytes shown of a binary value.
const DUMPED_BYTES = 1024;

// Delays between watch polls. The long one follows an error, a reload or a busy server.
const [SHORT_PAUSE_MS, LONG_PAUSE_MS] = [250, 2000];

let listing = new Listing(0, "");
/** @type {Item | null} */
let shown = null;
/** @type {{ db: number, key: string } | null} The key in the pane, even if its item could not be read. */
let named = null;
/** Counts opened items, so that a late reply cannot replace a newer one. */
let opened = 0;
/** The value in the form before the user has edited it. */
let unedited = "";
/** Ends the watch. */
let watching = new AbortController();
/** The number of page and item reads in flight. The watch is paused until it is zero. */
let readings = 0;

onOpen((key) => {
  const row = listing.rows.get(key);
  if (row) tell("item-outcome", () => open(row, true));
});

/** Renders the rows and returns a summary. */
function draw() {
  showKeys(listing.rows);
  showPlacement();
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

function showPlacement() {
  const advice = isSpread(listing.db) ? " Its list does not update by itself: press Show." : "";
  patch(part("placement"), describePlacement(listing.db) + advice);
  part("upgrading").hidden = !isUpgrading();
  part("database").hidden = isUpgrading();
}

/**
 * Loads the next page of a listing and displays it.
 * @param {Listing} asked
 */
const list = (asked) => reading(async () => {
  listing = asked;
  try {
    await asked.addPage();
  } catch (error) {
    // Do not leave the keys of the previous search below the error.
    if (asked === listing) draw();
    throw error;
  }
  // A new listing's watch does not report earlier changes to the open item.
  if (asked.pages === 1 && asked.place !== null) await refreshItem();
  return asked === listing ? draw() : part("keys-outcome").textContent ?? "";
});

const listAgain = () => tell("keys-outcome", () => list(listing.anew()));

const isSeen = () => isLoggedIn() && location.hash === "#keys";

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

/**
 * Restarts the watch, unless the tab is hidden: browsers allow six connections per origin. A spread
 * database cannot be watched.
 */
function watchAgain() {
  watching.abort();
  watching = new AbortController();
  if (isSpread(listing.db)) patch(part("not-live"));
  else if (readings === 0 && listing.pages > 0 && isSeen() && !document.hidden) watch(watching.signal);
}

/** @param {AbortSignal} signal */
async function watch(signal) {
  while (!signal.aborted) {
    let [pause, trouble] = [LONG_PAUSE_MS, ""];
    try {
      pause = await step(signal);
    } catch (error) {
      trouble = `Live updates are unavailable. ${messageOf(error)}`;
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
    const { trouble } = await newsOf(new Listing(followed.db, ""), undefined, signal);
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

/**
 * Switches the pane. The buttons for deleting and saving act only on what is passed here.
 * @param {"no-item" | "unread" | "item" | "new-item"} pane
 * @param {typeof named} place
 * @param {Item | null} item
 */
function show(pane, place = null, item = null) {
  opened += 1;
  [named, shown] = [place, item];
  part("item-news").textContent = "";
  part("item-title").textContent = place && nameOf(place.key);
  part("item-title").hidden = place === null;
  for (const id of ["no-item", "unread", "item", "new-item"]) part(id).hidden = id !== pane;
  part("save-anyway").hidden = part("delete-anyway").hidden = true;
  markOpen(place?.key);
  // On a phone, the pane is below the list.
  if (pane !== "no-item") part(pane).scrollIntoView({ block: "nearest" });
}

/**
 * Shows why an item cannot be read. It can still be deleted.
 * @param {NonNullable<typeof named>} place
 * @param {unknown} error
 */
function showUnread(place, error) {
  show("unread", place);
  part("unread").textContent = `This key cannot be opened. ${messageOf(error)}`;
  part("delete-anyway").hidden = false;
}

/** @param {string} key */
function showGone(key) {
  const hadFocus = part("pane").contains(document.activeElement);
  show("no-item");
  part("item-news").textContent = `${nameOf(key)} is gone.`;
  if (hadFocus) focusKeys();
}

/**
 * Returns the display form of a value and, if it is not editable, the reason.
 * @param {Uint8Array} value
 */
function view(value) {
  const text = textOf(value);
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

/**
 * Opens an item. Any other item leaves the pane immediately, so that it cannot be mistaken for this
 * one while the read is in flight or after it has failed.
 * @param {Parameters<typeof items.read>[0]} listed
 * @param {boolean} takesFocus whether to move the focus to the pane
 */
const open = (listed, takesFocus = false) => reading(async () => {
  const place = { db: listed.db, key: listed.key };
  if (shown?.key !== place.key) {
    show("unread", place);
    part("unread").textContent = "Loading…";
  }
  if (takesFocus) part("item-title").focus();
  const turn = ++opened;
  try {
    const item = await items.read(listed);
    if (turn !== opened) return;
    if (!item) return showGone(place.key);
    show("item", place, item);
    fill(item);
    part("elements").scrollTop = 0;
  } catch (error) {
    if (turn === opened) showUnread(place, error);
  }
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
  const type = item.type === "zset" ? "sorted set" : item.type;
  patch(part("item-facts"), `A ${type} of ${bytes(item.size)}, flags ${item.flags}, `, ...expiryPhrase(item.expires), `. ${why}`);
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
  const item = await items.find(before).catch((error) => {
    if (!items.isTooLarge(error)) throw error;
    if (shown === before) showUnread(before, error);
    return null;
  });
  if (shown !== before) return;
  const isSame = item?.cas === before.cas;
  if (!isSame && field("item-value").value !== unedited) {
    patch(part("item-news"), `The key ${item ? "has changed" : "is gone"} since you began to edit it.`);
  } else if (item) {
    fill(item, isSame);
    shown = item;
  } else {
    showGone(before.key);
  }
}

/**
 * Waits for a change of the open item. If somebody else has changed the item first, offers the
 * button that forces the change.
 * @param {Promise<void>} change
 * @param {string} button its id
 */
async function offerOnConflict(change, button) {
  const turn = opened;
  part("save-anyway").hidden = part("delete-anyway").hidden = true;
  try {
    await change;
  } catch (error) {
    if (turn === opened && items.isConflict(error)) part(button).hidden = false;
    throw error;
  }
}

/** @param {boolean} force whether to overwrite changes by others */
async function save(force) {
  const [item, turn] = [shown, opened];
  if (!item) return;
  await offerOnConflict(items.replace(item, field("item-value").value, force), "save-anyway");
  if (turn === opened) await open(item, force);
  await listAgain();
  return "The value is saved.";
}
onSubmit("item", "item-outcome", () => save(false));
part("save-anyway").addEventListener("click", () => tell("item-outcome", () => save(true)));

/** @param {boolean} force whether to delete the key even if it has changed or could not be read */
async function remove(force) {
  const [place, item] = [named, shown];
  if (!place || !confirm(`Delete ${nameOf(place.key)}${force ? ", whatever it contains now" : ""}?`)) return;
  if (force) await items.removeAnyway(place);
  else if (item) await offerOnConflict(items.remove(item), "delete-anyway");
  if (named?.key === place.key || part("item-news").textContent) show("no-item");
  await listAgain();
  focusKeys();
  return "The key is deleted.";
}
part("delete").addEventListener("click", () => tell("item-outcome", () => remove(false)));
part("delete-anyway").addEventListener("click", () => tell("item-outcome", () => remove(true)));

part("pane").addEventListener("keydown", ({ key, isComposing }) => {
  if (key === "Escape" && !isComposing) focusKeys();
});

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
  if (db === listing.db) await open({ db, key, type: "string" }, true);
  await listAgain();
  return "The key is created.";
});

part("search").addEventListener("submit", (event) => {
  event.preventDefault();
  tell("keys-outcome", () => {
    const typed = field("prefix").value;
    const isPattern = typed !== "" && field("search-kind").value === "pattern";
    return list(isPattern ? new Listing(listing.db, "", patternOf(typed)) : new Listing(listing.db, keyOf(typed)));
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
placement.addEventListener("update", showPlacement);
placement.addEventListener("change", listIfSeen);
session.addEventListener("logout", () => {
  watching.abort();
  listing = new Listing(0, "");
  draw();
  field("database").value = "0";
  show("no-item");
  for (const id of ["not-live", "element-rows", "unread", "item-facts", "item-outcome"]) part(id).replaceChildren();
  for (const id of ["prefix", "item-value", "new-key", "new-value"]) field(id).value = "";
});
