// The key browser: a list by database and prefix, and beside it the item that is open, or a new one.

/** @import { Item, Row } from "./items.js" */
import { element, field, part } from "./dom.js";
import { bytes, hex, period } from "./format.js";
import * as items from "./items.js";
import { onSubmit, session, tell } from "./session.js";

// So much is shown of a value that is no text.
const DUMPED_BYTES = 1024;

/**
 * A list that has no page yet.
 * @param {number} db
 * @param {string} prefix
 */
const listingOf = (db, prefix) =>
  ({ db, prefix, cursors: items.BEGINNING, rows: /** @type {Map<string, Row>} */ (new Map()) });

let listing = listingOf(0, "");
/** @type {Item | null} */
let shown = null;
/** Counts what the user has opened, so that a late answer does not replace something newer. */
let opened = 0;

/** @param {number} seconds */
const expiry = (seconds) => (seconds === Infinity ? "never" : `in ${period(seconds)}`);

/** @param {Row} row */
function tableRow(row) {
  const name = items.nameOf(row.key);
  const button = element("button", { type: "button", class: "key", title: name, "data-key": btoa(row.key) }, name);
  button.addEventListener("click", () => tell("item-outcome", () => open(row)));
  return element("tr", {},
    element("th", { scope: "row" }, button),
    element("td", { class: "number" }, row.size === null ? row.type : bytes(row.size)),
    element("td", { class: "number" }, expiry(row.seconds)));
}

/**
 * Shows a list with its next page.
 * @param {typeof listing} from
 */
async function list(from) {
  const asked = (listing = { ...from });
  const { rows, cursors, trouble } = await items.list(asked.db, asked.prefix, asked.cursors);
  if (asked !== listing) return part("keys-outcome").textContent ?? "";
  listing.cursors = cursors;
  // SCAN may find a key twice.
  for (const row of rows) listing.rows.set(row.key, row);
  const sorted = [...listing.rows.values()].sort((a, b) => (a.key < b.key ? -1 : 1));
  part("key-rows").replaceChildren(...sorted.map(tableRow));
  markOpen();
  const hasMore = cursors.plain !== null || cursors.other !== null;
  part("more").hidden = !hasMore;
  return trouble ? `${summary(hasMore)} (${trouble})` : summary(hasMore);
}

/** @param {boolean} hasMore */
function summary(hasMore) {
  const { db, prefix, rows: { size } } = listing;
  if (size) return `${hasMore ? "The first " : ""}${size} key${size === 1 ? "" : "s"}`;
  if (hasMore) return "No key was found so far.";
  return prefix ? "No key begins like this." : `Database ${db} has no items yet.`;
}

const listAgain = () => tell("keys-outcome", () => list(listingOf(listing.db, listing.prefix)));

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
  for (const id of ["no-item", "item", "new-item"]) part(id).hidden = id !== pane;
  markOpen();
  // On a phone, it is below the list.
  if (pane !== "no-item") part(pane).scrollIntoView({ block: "nearest" });
}

/**
 * What is shown of a value, and why it cannot be changed here, if so.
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
    return [text.slice(0, items.MAX_VALUE_BYTES), "It is too large to be changed here. This is its beginning."];
  }
  return [text, text.includes("\r") ? "It cannot be changed here: a browser would change its line ends." : ""];
}

/** @param {Item["fields"][number]} shownField */
const fieldRow = ({ name, value, size }) => element("tr", {},
  element("th", { scope: "row" }, items.nameOf(name)),
  element("td", {}, items.textOfChars(value), size > value.length ? `… (${bytes(size)})` : ""));

/** @param {Item} hash */
function aboutFields({ fields, fieldCount }) {
  const count = `It has ${fieldCount} field${fieldCount === 1 ? "" : "s"}`;
  return fields.length < fieldCount ? `${count}. These are the first ${fields.length}.` : `${count}.`;
}

/** @param {{ db: number, key: string, type: string }} listed */
async function open(listed) {
  const turn = ++opened;
  const item = await items.read(listed);
  if (turn !== opened) return;
  const isHash = item.type === "hash";
  const [text, why] = isHash ? ["", aboutFields(item)] : view(item.value);
  const left = (item.expires - performance.now()) / 1000;
  const expires = left === Infinity ? "never expires" : `expires ${expiry(left)}`;
  part("item-title").textContent = items.nameOf(item.key);
  part("item-facts").textContent = `A ${item.type} of ${bytes(item.size)}, flags ${item.flags}, ${expires}. ${why}`;
  [part("string-value").hidden, part("hash-value").hidden] = [isHash, !isHash];
  part("field-rows").replaceChildren(...item.fields.map(fieldRow));
  field("item-value").value = text;
  field("item-value").readOnly = part("save").hidden = why !== "";
  show("item", item);
}

onSubmit("item", "item-outcome", async () => {
  const [item, turn] = [shown, opened];
  if (!item) return;
  await items.replace(item, field("item-value").value);
  if (turn === opened) await open(item);
  await listAgain();
  return "The item is saved.";
});

part("delete").addEventListener("click", () => tell("item-outcome", async () => {
  const item = shown;
  if (!item || !confirm(`Delete ${items.nameOf(item.key)}?`)) return;
  await items.remove(item);
  if (shown === item) show("no-item");
  part("prefix").focus();
  await listAgain();
  return "The item is deleted.";
}));

part("new").addEventListener("click", () => {
  field("new-key").value = field("prefix").value;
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
  if (!key.startsWith(listing.prefix)) field("prefix").value = listing.prefix = "";
  if (db === listing.db) await open({ db, key, type: "string" });
  await listAgain();
  return "The item is created.";
});

part("search").addEventListener("submit", (event) => {
  event.preventDefault();
  tell("keys-outcome", () => list(listingOf(listing.db, items.keyOf(field("prefix").value))));
});
part("more").addEventListener("click", () => tell("keys-outcome", () => list(listing)));

part("database").append(...Array.from({ length: items.DATABASES }, (_, db) => element("option", { value: db }, `DB ${db}`)));
part("database").addEventListener("change", () => {
  listing.db = Number(field("database").value);
  part("item-outcome").textContent = "";
  part("key-rows").replaceChildren();
  part("more").hidden = true;
  show("no-item");
  listAgain();
});

/** Lists the keys when the view is seen: a listing costs the servers an index of all keys. */
function listIfSeen() {
  if ("loggedIn" in document.body.dataset && location.hash === "#keys") listAgain();
}
session.addEventListener("login", listIfSeen);
addEventListener("hashchange", listIfSeen);
session.addEventListener("logout", () => {
  listing = listingOf(0, "");
  field("database").value = "0";
  show("no-item");
  for (const id of ["key-rows", "field-rows", "item-title", "item-facts", "item-outcome"]) part(id).replaceChildren();
  for (const id of ["prefix", "item-value", "new-key", "new-value"]) field(id).value = "";
});
