// The shard that the user has chosen. The choice is part of the page's address, as `?shard=2`, so
// it survives a reload and can be shared.

/** @import { Shard } from "./update.js" */
import { element, field, part, patch } from "./dom.js";

/** The target of the event "change", for a new choice. */
export const choice = new EventTarget();

const inAddress = new URLSearchParams(location.search).get("shard") ?? "";
let chosen = /^[1-9]\d{0,2}$/.test(inAddress) ? Number(inAddress) : null;
/** @type {number | null} */
let own = null;

/** Returns the number of the chosen shard, or null for the entire cluster or deployment. */
export const chosenShard = () => chosen;

/** Returns the number of the shard that serves this page, or null without shards. */
export const ownShard = () => own;

/** @param {number | null} id */
export function chooseShard(id) {
  if (id === chosen) return;
  chosen = id;
  field("shard-choice").value = String(id ?? "");
  const address = new URL(location.href);
  address.search = id === null ? "" : `shard=${id}`;
  history.replaceState(null, "", address);
  choice.dispatchEvent(new Event("change"));
}

/**
 * Offers the current shards. If the chosen one no longer exists, all shards are chosen.
 * @param {Shard[]} shards
 */
export function showChoices(shards) {
  own = shards.find(({ is_own }) => is_own)?.id ?? null;
  document.body.toggleAttribute("data-sharded", own !== null);
  for (const mention of document.querySelectorAll(".own-shard")) patch(mention, `shard ${own}`);
  patch(part("shard-choice"), element("option", { value: "" }, "All shards"),
    ...shards.map(({ id }) => element("option", { value: id }, `Shard ${id}`)));
  if (!shards.some(({ id }) => id === chosen)) chooseShard(null);
  const value = String(chosen ?? "");
  if (field("shard-choice").value !== value) field("shard-choice").value = value;
}

/**
 * Names one or more shards, as in "shard 2" or "shards 1, 3".
 * @param {number[]} ids
 */
export const nameShards = (ids) => `shard${ids.length === 1 ? "" : "s"} ${ids.join(", ")}`;

part("shard-choice").addEventListener("change", () => chooseShard(Number(field("shard-choice").value) || null));
