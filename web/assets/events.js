// Cluster events: the latest in the overview, and all of them in a separate view.

/** @import { ClusterEvent } from "./update.js" */
import { element, part, patch, unbroken } from "./dom.js";
import { clock, visible } from "./format.js";

const KEPT = 256;
const LATEST = 12;

/** @type {{ event: ClusterEvent, row: Element, pid: number | undefined }[]} the oldest first */
let listed = [];

/**
 * @param {ClusterEvent} event
 * @param {Node[]} more
 */
function row({ at_ms, is_warning, is_failover, text }, ...more) {
  const at = new Date(at_ms);
  const day = at.toDateString() === new Date().toDateString() ? [] : [element("small", {}, at.toLocaleDateString())];
  const mark = is_failover ? [element("span", { class: "badge" }, "failover"), " "] : [];
  return element("li", is_failover ? { class: "failover" } : {},
    element("time", { datetime: at.toISOString() }, clock(at_ms), ...day),
    element("div", {}, ...mark, element("span", is_warning ? { class: "warning" } : {}, ...unbroken(visible(text))), ...more));
}

/** @param {ClusterEvent} event */
function rowWithSteps(event) {
  const { steps, at_ms } = event;
  if (!steps.length) return row(event);
  const rows = steps.map((step) =>
    element("li", {}, element("span", {}, `${Math.max(0, at_ms - step.at_ms)} ms before`), visible(step.text)));
  const summary = element("summary", {}, steps.length === 1 ? "1 step" : `${steps.length} steps`);
  return row(event, element("details", {}, summary, element("ol", { class: "steps" }, ...rows)));
}

/**
 * Adds events. Existing rows are kept, so screen readers announce only the new ones.
 * @param {ClusterEvent[]} events
 * @param {number | undefined} pid of the load balancer, whose event numbers restart with it
 */
export function showEvents(events, pid = listed.at(-1)?.pid) {
  for (const event of events) {
    const last = listed.at(-1);
    // Old events are sent again after a reconnect.
    if (last && last.pid === pid && event.number <= last.event.number && event.at_ms <= last.event.at_ms) continue;
    const steps = event.steps.map(({ number }) => number);
    listed = listed.filter((old, place) => {
      const isStep = old.pid === pid && steps.includes(old.event.number);
      const stays = !isStep && place > listed.length - KEPT;
      if (!stays) old.row.remove();
      return stays;
    });
    const added = { event, row: rowWithSteps(event), pid };
    listed.push(added);
    part("timeline").prepend(added.row);
  }
  patch(part("latest"), ...listed.slice(-LATEST).reverse().map(({ event }) => row(event)));
}

/** The times of the failovers. */
export const failovers = () => listed.filter(({ event }) => event.is_failover).map(({ event }) => event.at_ms);
