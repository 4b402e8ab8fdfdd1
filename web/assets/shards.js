// The shards of a sharded deployment, with their databases, slots, memory and load.

/** @import { Range, Shard } from "./update.js" */
import { chooseShard, chosenShard } from "./choice.js";
import { element, part, patch } from "./dom.js";
import { bytes, count, exact } from "./format.js";
import { isSpread, movingFrom } from "./placement.js";

/** The maximum number of slot ranges that a cell lists. */
const MAX_RANGES = 3;

/** @param {Range[]} ranges */
const sizeOf = (ranges) => ranges.reduce((sum, { first, last }) => sum + last - first + 1, 0);

/** @param {Range[]} ranges */
const listRanges = (ranges) => ranges.map(({ first, last }) => (first === last ? `${first}` : `${first}–${last}`));

/** @param {Range[]} ranges */
function formatSlots(ranges) {
  if (ranges.length > MAX_RANGES) return `${exact(sizeOf(ranges))} scattered slots`;
  return listRanges(ranges).join(", ") || "none";
}

/**
 * Returns the cells with a shard's databases and hash slots, each with those that are moving away.
 * @param {Shard} shard
 */
function placementCells(shard) {
  const { databases, slots, moves: { transfers, progress } } = shard;
  const moving = movingFrom(shard);
  /** @param {string} what */
  const note = (what) => element("small", { class: "soft" }, `moving ${what} to shard ${transfers?.[0].to} (${progress?.percent ?? 0}%)`);
  const owned = [...(isSpread(0) && slots.length ? ["0 (part)"] : []), ...listRanges(databases)];
  const leaving = `database${sizeOf(moving.databases) === 1 ? "" : "s"} ${listRanges(moving.databases).join(", ")}`;
  return [
    element("td", { class: "databases", "data-label": "Databases" }, owned.join(", ") || "none", ...(moving.databases.length ? [note(leaving)] : [])),
    element("td", { class: "slots", "data-label": "Slots" }, formatSlots(slots), ...(moving.slots.length ? [note(formatSlots(moving.slots))] : [])),
  ];
}

/**
 * Adds up the usage of the shards that report it. Returns null if none does. The total has a memory
 * limit only if each shard has one.
 * @param {Shard[]} shards
 * @returns {Shard["usage"]}
 */
export function totalUsage(shards) {
  const known = shards.flatMap(({ usage }) => usage ?? []);
  /** @param {keyof NonNullable<Shard["usage"]>} name */
  const sum = (name) => known.reduce((total, usage) => total + usage[name], 0);
  return known.length === 0 ? null : {
    keys: sum("keys"),
    memory_bytes: sum("memory_bytes"),
    limit_bytes: known.every(({ limit_bytes }) => limit_bytes) ? sum("limit_bytes") : 0,
    reads_per_second: sum("reads_per_second"),
    writes_per_second: sum("writes_per_second"),
  };
}

/** @param {Shard["usage"]} usage */
function usageCells(usage) {
  const limit = usage?.limit_bytes ? ` of ${bytes(usage.limit_bytes)}` : "";
  return Object.entries({
    "Keys": usage && count(usage.keys),
    "Memory": usage && bytes(usage.memory_bytes) + limit,
    "Reads/s": usage && count(usage.reads_per_second),
    "Writes/s": usage && count(usage.writes_per_second),
  }).map(([label, text]) => element("td", { class: "number", "data-label": label }, text ?? "–"));
}

/**
 * The attributes of the row and its link never change, so that an update does not move the focus.
 * @param {Shard} shard
 */
function row(shard) {
  const { id, is_own, state, hosts, usage } = shard;
  const isServing = state === "serving";
  const link = element("a", { href: `?shard=${id}`, "data-shard": id }, `Shard ${id}`);
  return element("tr", {},
    element("th", { scope: "row" }, link, ...(is_own ? [" ", element("small", { class: "soft" }, "this host")] : [])),
    element("td", id === chosenShard() ? { class: "state chosen" } : { class: "state" },
      element("span", { class: "badge", "data-state": isServing ? "good" : "critical" }, state.replace("-", " "))),
    ...placementCells(shard),
    element("td", { class: "address", "data-label": "Master" }, hosts[0] ?? "–"),
    ...usageCells(usage));
}

/** @param {Shard[]} shards */
export function showShards(shards) {
  patch(part("shard-rows"), ...shards.map(row));
  const served = sizeOf(shards.filter(({ state }) => state === "serving").flatMap(({ slots }) => slots));
  patch(part("shard-total"),
    element("th", { scope: "row" }, element("a", { href: "?", "data-shard": "" }, "All shards")),
    element("td", { class: "state" }),
    element("td", { class: "databases", "data-label": "Databases" }, `0 is ${isSpread(0) ? "spread" : "whole"}`),
    element("td", { class: "slots", colspan: 2, "data-label": "Slots" }, `${exact(served)} served`),
    ...usageCells(totalUsage(shards)));
}

part("shards").addEventListener("click", (event) => {
  const id = event.target instanceof HTMLElement ? event.target.dataset.shard : undefined;
  if (id === undefined || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  chooseShard(Number(id) || null);
});
