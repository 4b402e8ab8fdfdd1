// Where each database is. A whole database is on one shard. Database 0 may instead be spread over
// the shards by hash slot.

/** @import { Range, Shard } from "./update.js" */
import { nameShards } from "./choice.js";

/** The number of hash slots. In a move, the whole database N from 1 on is the slot `SLOTS + N`. */
const SLOTS = 16_384;

/** The target of the events "update", for each status, and "change", for a new `isSpread` or `isUpgrading`. */
export const placement = new EventTarget();

/** @type {Shard[]} */
let shards = [];

/** @param {number} db */
const ownerOf = (db) => shards.find(({ databases }) => databases.some(({ first, last }) => first <= db && db <= last));

/** @param {number} db */
export const isSpread = (db) => db === 0 && !ownerOf(0) && shards.some(({ slots }) => slots.length > 0);

/**
 * Whether some shard still runs release 1.1.0. If so, no shard forwards requests, and database 0 is
 * the only one.
 */
export const isUpgrading = () => isSpread(0) && shards.every(({ databases }) => databases.length === 0);

/** @param {Shard[]} current */
export function setPlacement(current) {
  const state = () => String([isSpread(0), isUpgrading()]);
  const before = state();
  shards = current;
  placement.dispatchEvent(new Event("update"));
  if (state() !== before) placement.dispatchEvent(new Event("change"));
}

/**
 * Divides a shard's current transfer into the hash slots of a spread database, and whole databases.
 * @param {Shard} shard
 * @returns {{ slots: Range[], databases: Range[] }}
 */
export function movingFrom({ moves }) {
  const all = moves.transfers?.[0]?.slots ?? [];
  const slots = all.filter(({ last }) => last < SLOTS);
  const databases = all.filter(({ first }) => first > SLOTS).map(({ first, last }) => ({ first: first - SLOTS, last: last - SLOTS }));
  if (isSpread(0) || slots.length === 0) return { slots, databases };
  const adjacent = databases[0]?.first === 1 ? databases.shift() : undefined;
  return { slots: [], databases: [{ first: 0, last: adjacent?.last ?? 0 }, ...databases] };
}

/**
 * Says where a database is. The text is empty without shards.
 * @param {number} db
 */
export function describePlacement(db) {
  if (isSpread(db)) return `Database 0 is spread over ${nameShards(shards.filter(({ slots }) => slots.length).map(({ id }) => id))}.`;
  const owner = ownerOf(db);
  if (!owner) return "";
  const to = owner.moves.transfers?.[0]?.to;
  const isMoving = movingFrom(owner).databases.some(({ first, last }) => first <= db && db <= last);
  return `Database ${db} is on shard ${owner.id}${isMoving ? `, and is moving to shard ${to}` : ""}.`;
}
