// Reads and modifies items. Plain items use memcached's meta commands, and others use the JSON
// endpoints. A plain item is a string in database 0 whose key is valid in memcached.
// The load balancer forwards both kinds of requests to the shard of the item.
//
// Keys are arbitrary bytes, represented here as strings with one character per byte.

import { expiryOf } from "./expiry.js";
import { MAX_LONG_KEY_BYTES, keyOf, toBytes, toChars } from "./names.js";
import { isUpgrading } from "./placement.js";
import { Refusal, ask } from "./session.js";

/**
 * @typedef {object} Row an item's entry in a listing
 * @property {number} db
 * @property {string} key
 * @property {string} type
 * @property {number | null} size of a string, in bytes
 * @property {number | null} length of a collection, in elements
 * @property {number} expires see expiry.js
 */

/**
 * @typedef {object} Search which keys are listed
 * @property {number} db
 * @property {string} prefix
 * @property {string | null} pattern as for SCAN; the prefix is empty then
 */

/**
 * An element of a collection. It has the fields that web/src/admin/collections.rs names for its type.
 * @typedef {{ name: string, value: string, bytes: number, rank: number, score: string, id: string,
 *   fields: Piece[], field_count: number, ttl_ms?: number, expires: number }} Piece
 */

/**
 * @typedef {object} Item
 * @property {number} db
 * @property {string} key
 * @property {string} type
 * @property {number} size in bytes
 * @property {Uint8Array} value of a string
 * @property {number} length of a collection
 * @property {Piece[]} elements a page of them
 * @property {string[]} cursors of all pages from the second to this one
 * @property {string | null} next the cursor of the next page
 * @property {string} flags
 * @property {string} cas
 * @property {number} expires see expiry.js
 */

/**
 * @typedef {object} Cursors where to resume listing plain and other items; null at the end
 * @property {string | null} plain
 * @property {string | null} other
 */

export const DATABASES = 256;
/** @type {Cursors} */
export const BEGINNING = { plain: "", other: "0" };

const [KEYS_ON_PAGE, ELEMENTS_ON_PAGE] = [100, 100];
const MAX_KEY_BYTES = 250;
/** The largest value that fits in an /api/write request along with its command line. */
export const MAX_VALUE_BYTES = 63 * 1024;
// Expiry values above 30 days are Unix timestamps, which are limited to 31 bits.
const [MOST_SECONDS, LAST_SECOND] = [30 * 24 * 3600, 2 ** 31 - 1];

const encoder = new TextEncoder();

/**
 * Whether a meta command can name this key.
 * @param {string} key
 */
const isWord = (key) => btoa(key).length <= MAX_KEY_BYTES || (key.length <= MAX_KEY_BYTES && !/[\0 \r\n]/.test(key));

/** @param {{ db: number, key: string, type: string }} item */
export const isPlain = ({ db, key, type }) => db === 0 && type === "string" && key !== "" && isWord(key);

/**
 * Shards refuse the meta commands that read or write an item until all of them are upgraded.
 * @param {Parameters<typeof isPlain>[0]} item
 */
const takesMetaCommands = (item) => !isUpgrading() && isPlain(item);

/**
 * Whether a change has failed because somebody else changed the item first.
 * @param {unknown} error
 */
export const isConflict = (error) => error instanceof Refusal && error.status === 409;

/**
 * Whether a read has failed because the item is too large to show.
 * @param {unknown} error
 */
export const isTooLarge = (error) => error instanceof Refusal && error.status === 422;

/**
 * @param {string} path
 * @param {number} db
 * @param {string} key
 * @param {object} more the other fields of the request
 */
const post = async (path, db, key, more = {}) =>
  toChars(await ask(path, JSON.stringify({ db, key: btoa(key), ...more })));

/**
 * Encodes a key as a command argument, with the flag that it needs. The key length limit also
 * applies to the base64 form, so long keys are sent unencoded.
 * @param {string} key for which `isWord` holds
 */
function wordOf(key) {
  const encoded = btoa(key);
  return encoded.length <= MAX_KEY_BYTES ? [encoded, " b"] : [key, ""];
}

/**
 * Parses reply flags: `s5 t-1` becomes { s: "5", t: "-1" }.
 * @param {string[]} words
 */
const flagsOf = (words) => Object.fromEntries(words.map((word) => [word[0], word.slice(1)]));

/** @param {string} line */
const refusal = (line) => new Error(`The store says: ${line.replace(/^(SERVER|CLIENT)_ERROR /, "")}.`);

/** @type {{ rows: Row[], cursor: string | null }} */
const NO_PAGE = { rows: [], cursor: null };

/**
 * Returns a page of keys and the next cursors. If only plain items can be listed, `trouble`
 * gives the reason.
 * @param {Search} search
 * @param {Cursors} from
 */
export async function list(search, from) {
  const { db, prefix, pattern } = search;
  const plain = db === 0 && pattern === null && from.plain !== null ? await listPlain(prefix, from.plain) : NO_PAGE;
  let trouble = "";
  const other = from.other === null ? NO_PAGE : await scan(search, from.other).catch((error) => {
    if (plain === NO_PAGE) throw error;
    trouble = `Collections and long keys are missing. ${error.message}`;
    return NO_PAGE;
  });
  return { rows: [...plain.rows, ...other.rows], cursors: { plain: plain.cursor, other: other.cursor }, trouble };
}

/**
 * All keys that match a pattern, or those with a prefix that are not plain.
 * @param {Search} search
 * @param {string} cursor
 * @returns {Promise<typeof NO_PAGE>}
 */
async function scan({ db, prefix, pattern }, cursor) {
  /** @type {{ keys: { key: string, type: string, bytes: number | null, length?: number, ttl_ms: number }[], cursor: string | null }} */
  const page = JSON.parse(await post("/api/keys", db, prefix, { cursor, pattern: pattern && btoa(pattern) }));
  const rows = page.keys.map(({ key, type, bytes, length = null, ttl_ms }) =>
    ({ db, key: atob(key), type, size: bytes, length, expires: expiryOf(ttl_ms) }));
  return { rows, cursor: page.cursor };
}

/**
 * @param {string} prefix
 * @param {string} cursor
 * @returns {Promise<typeof NO_PAGE>}
 */
async function listPlain(prefix, cursor) {
  // Use only as much of the prefix as always fits in a command.
  const named = isWord(prefix) ? prefix : prefix.slice(0, MAX_KEY_BYTES / 2);
  const [word, flag] = prefix ? wordOf(named) : ["*", ""];
  const answer = toChars(await ask("/api/read", toBytes(`ml ${word}${flag} s t N${KEYS_ON_PAGE} ${cursor}`)));
  const rows = [];
  for (const line of answer.split("\r\n")) {
    const [kind, key, ...rest] = line.split(" ");
    if (kind === "EN") return { rows: rows.filter((row) => row.key.startsWith(prefix)), cursor: key || null };
    if (kind !== "KY") throw refusal(line);
    const flags = flagsOf(rest);
    rows.push({ db: 0, key: "b" in flags ? atob(key) : key, type: "string", size: Number(flags.s), length: null, expires: expiryOf(Number(flags.t) * 1000) });
  }
  throw new Error("The list of keys has no end.");
}

/**
 * Reads a listed item. Returns null if it is gone.
 * @param {{ db: number, key: string, type: string, cursors?: string[] }} listed
 */
export const read = (listed) => (takesMetaCommands(listed) ? readPlain(listed.key) : find(listed));

/**
 * Looks up an item of any type. For a collection, fetches the page at the last cursor.
 * @param {{ db: number, key: string, cursors?: string[] }} place
 * @returns {Promise<Item | null>}
 */
export async function find({ db, key, cursors = [] }) {
  const item = JSON.parse(await post("/api/item", db, key, { cursor: cursors.at(-1), count: ELEMENTS_ON_PAGE }));
  if (!item) return null;
  /** @type {Piece[]} */
  const pieces = item.elements ?? item.fields ?? [];
  return {
    db, key, type: item.type, size: item.bytes, flags: String(item.flags), cas: item.cas,
    value: toBytes(atob(item.value ?? "")),
    length: item.length ?? 0,
    elements: pieces.map((piece) => ({ ...piece, expires: expiryOf(piece.ttl_ms ?? -1) })),
    cursors: item.is_first === false ? cursors : [],
    next: item.cursor ?? null,
    expires: expiryOf(item.ttl_ms),
  };
}

/**
 * @param {string} key
 * @returns {Promise<Item | null>}
 */
async function readPlain(key) {
  const answer = await ask("/api/read", toBytes(`mg ${wordOf(key).join("")} v f t c`));
  const end = answer.indexOf(10) + 1;
  const line = toChars(answer.subarray(0, end - 2));
  const [kind, size, ...rest] = line.split(" ");
  if (line.includes("out of memory writing")) return find({ db: 0, key }); // It is too long for `mg`.
  if (kind === "EN") return find({ db: 0, key }); // It may have become a collection.
  if (kind !== "VA") throw refusal(line);
  const { f, c, t } = flagsOf(rest);
  const expires = expiryOf(Number(t) * 1000);
  const value = answer.subarray(end, end + Number(size));
  return { db: 0, key, type: "string", size: value.length, value, length: 0, elements: [], cursors: [], next: null, flags: f, cas: c, expires };
}

/** @param {BlobPart[]} request */
async function change(...request) {
  const [line] = toChars(await ask("/api/write", new Blob(request))).split("\r\n");
  if (line.startsWith("EX")) throw new Refusal("This key has changed since you opened it.", 409);
  const why = { NF: "This key is gone.", NS: "This key exists already." }[line.slice(0, 2)];
  if (why) throw new Error(why);
  if (!line.startsWith("HD")) throw refusal(line);
}

/** @param {string} text */
function valueOf(text) {
  const value = encoder.encode(text);
  if (value.length > MAX_VALUE_BYTES) {
    throw new Error(`This page stores up to ${MAX_VALUE_BYTES} bytes, and the value has ${value.length}. Use client set --file.`);
  }
  return value;
}

/**
 * @param {string} key
 * @param {string} text
 * @param {number} seconds until it expires
 * @param {string} flags
 */
async function store(key, text, seconds, flags) {
  const [[word, flag], value] = [wordOf(key), valueOf(text)];
  let expiry = seconds === Infinity ? 0 : Math.max(1, Math.round(seconds));
  if (expiry > MOST_SECONDS) expiry += Math.round(Date.now() / 1000);
  if (expiry > LAST_SECOND) throw new Error("A key can expire until January 2038, or never.");
  await change(toBytes(`ms ${word} ${value.length}${flag} T${expiry} ${flags}\r\n`), value);
}

/**
 * Stores a string, unless there is an item with this key. Returns the key.
 * @param {number} db
 * @param {string} name the key as it was typed
 * @param {string} text
 * @param {number} seconds until it expires
 */
export async function create(db, name, text, seconds) {
  const key = keyOf(name, db === 0 ? MAX_KEY_BYTES : MAX_LONG_KEY_BYTES);
  if (db !== 0 || isUpgrading()) {
    const ttl_ms = seconds === Infinity ? null : Math.round(seconds * 1000);
    await post("/api/change", db, key, { value: btoa(toChars(valueOf(text))), ttl_ms });
    return key;
  }
  if (/[^!-~\x80-\xff]/.test(key)) throw new Error("A key must not contain spaces or control characters: most clients could not read it.");
  // Check first, because a meta command would overwrite a collection. Releases without hashes
  // reject this lookup.
  if ((await post("/api/item", db, key).catch(() => "null")) !== "null") throw new Error("This key exists already.");
  await store(key, text, seconds, "ME");
  return key;
}

/**
 * Replaces a string's value. Fails if the item has changed since it was read, unless `force` is set.
 * @param {Item} item
 * @param {string} text
 */
export async function replace(item, text, force = false) {
  const { db, key, flags, cas, expires } = item;
  if (takesMetaCommands(item)) await store(key, text, (expires - Date.now()) / 1000, force ? `F${flags}` : `F${flags} C${cas}`);
  else await post("/api/change", db, key, { cas, force, value: btoa(toChars(valueOf(text))) });
}

/**
 * Deletes an item, unless somebody has changed it since it was read.
 * @param {Item} item
 */
export async function remove(item) {
  const { db, key, cas } = item;
  if (takesMetaCommands(item)) await change(toBytes(`md ${wordOf(key).join("")} C${cas}`));
  else await post("/api/change", db, key, { cas });
}

/**
 * Deletes whichever item has this key now.
 * @param {{ db: number, key: string }} place
 */
export async function removeAnyway({ db, key }) {
  await post("/api/change", db, key, { force: true });
}
