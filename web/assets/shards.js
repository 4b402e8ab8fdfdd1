// The shards of a sharded deployment, with their slots, memory and load.

/** @import { Shard } from "./update.js" */
import { element, part, patch } from "./dom.js";
import { bytes, count } from "./format.js";

/** @param {Shard["slots"]} ranges */
const formatSlots = (ranges) =>
  ranges.map(({ first, last }) => (first === last ? `${first}` : `${first}–${last}`)).join(", ") || "none";

/** @param {Shard["moves"]} moves */
function formatMove({ transfers, progress }) {
  const current = transfers?.[0];
  return current ? `; moving ${formatSlots(current.slots)} to shard ${current.to} (${progress?.percent ?? 0}%)` : "";
}

/** @param {NonNullable<Shard["usage"]>} usage */
const formatMemory = ({ memory_bytes, limit_bytes }) =>
  limit_bytes ? `${bytes(memory_bytes)} of ${bytes(limit_bytes)}` : bytes(memory_bytes);

/**
 * @param {string} label
 * @param {string | undefined} text
 */
const numberCell = (label, text) => element("td", { class: "number", "data-label": label }, text ?? "–");

/** @param {Shard[]} shards */
export function showShards(shards) {
  part("shards").hidden = shards.length === 0;
  patch(part("shard-rows"), ...shards.map(({ id, is_own, state, slots, moves, hosts, usage }) =>
    element("tr", state === "serving" ? {} : { class: "gone" },
      element("th", { scope: "row" }, is_own ? `${id} (this shard)` : `${id}`),
      element("td", { "data-label": "State" }, state.replace("-", " ")),
      element("td", { "data-label": "Slots" }, formatSlots(slots) + formatMove(moves)),
      element("td", { class: "address", "data-label": "Master" }, hosts[0] ?? "–"),
      numberCell("Keys", usage ? count(usage.keys) : undefined),
      numberCell("Memory", usage ? formatMemory(usage) : undefined),
      numberCell("Reads/s", usage ? count(usage.reads_per_second) : undefined),
      numberCell("Writes/s", usage ? count(usage.writes_per_second) : undefined))));
}
