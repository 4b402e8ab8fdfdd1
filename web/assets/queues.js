// Long queues, public queues and waiting clients. Only administrators see all keys.

/** @import { Queue, Status } from "./update.js" */
import { isLive } from "./cluster.js";
import { part, patch } from "./dom.js";
import { exact, period } from "./format.js";
import { showRanking } from "./ranking.js";
import { ask, session } from "./session.js";

/** A queue that stays undrained this long is highlighted and sorted first. */
const STUCK_SECS = 60;
const MOST_ROWS = 20;
const NONE = "–";

/** @type {Queue[]} As the servers report them. */
let reported = [];
/** @type {Queue[] | undefined} With all keys, while an administrator looks at them. */
let named;
let isAsking = false;

const wantsKeys = () => "loggedIn" in document.body.dataset && !part("overview-view").hidden && !document.hidden;

/** @param {Status} status */
export function showQueues({ lb, leader, servers }) {
  const live = Object.values(servers).filter(isLive);
  reported = (servers[leader ?? ""] ?? live[0])?.longest ?? [];
  let clients = 0;
  for (const kind of /** @type {const} */ (["waiters", "subscribers"])) {
    const sum = [lb, ...live].reduce((sum, node) => sum + (node[kind] ?? 0), 0);
    patch(part(kind), exact(sum));
    clients += sum;
  }
  // Once shown, the section stays, so that an often empty queue does not shift the layout.
  if (reported.length || clients) part("queues").hidden = false;
  if (wantsKeys() && leader && !isAsking && reported.some(({ key }) => key === null)) askForKeys();
  else named = undefined;
  showLongest();
}

async function askForKeys() {
  isAsking = true;
  // If the request fails, show the reported lengths. The findings explain the failure.
  const answer = await ask("/api/longest", "").catch(() => undefined);
  named = answer && wantsKeys() ? JSON.parse(new TextDecoder().decode(answer)) : undefined;
  isAsking = false;
  showLongest();
}

function showLongest() {
  const all = named ?? reported;
  const urgency = (/** @type {Queue} */ queue) => 2 * Number(isStuck(queue)) + Number(isPublic(queue));
  for (const type of ["list", "zset", "stream"]) {
    const queues = all.filter((queue) => queue.type === type);
    queues.sort((one, other) => urgency(other) - urgency(one) || size(other) - size(one));
    const more = queues.length - MOST_ROWS;
    showRanking(`longest-${type}s`, queues.slice(0, MOST_ROWS).map(row), more > 0 ? `And ${more} more.` : undefined);
  }
  part("hidden-keys").hidden = all.every(({ key }) => key !== null);
}

/** @param {Queue} queue */
const isPublic = ({ db, key }) => key !== null && reported.some((it) => it.key === key && it.db === db);

/**
 * A list or sorted set may be plain data, so it counts only if declared a public queue.
 * @param {Queue} queue
 */
const isStuck = (queue) =>
  (queue.backlog?.undrained_secs ?? 0) >= STUCK_SECS && (queue.type === "stream" || isPublic(queue));

/**
 * Streams keep entries that were read, so use their backlog instead of their length.
 * @param {Queue} queue
 */
const size = ({ type, length, backlog }) => (type === "stream" && backlog ? backlog.waiting : length);

/** @param {Queue} queue */
function row(queue) {
  const { type, key, db, length, backlog } = queue;
  const ofGroup = backlog?.groups ? [backlog.pending, backlog.waiting - backlog.pending] : [undefined, undefined];
  const numbers = [length, ...{ zset: [backlog?.waiting], stream: [backlog?.groups, ...ofGroup] }[type] ?? []];
  return {
    name: key,
    notes: [db > 0 && `database ${db}`, backlog?.group && `group ${backlog.group}`],
    size: size(queue),
    figures: [
      ...numbers.map((number) => (number === undefined ? NONE : exact(number))),
      backlog?.undrained_secs ? period(backlog.undrained_secs) : NONE,
    ],
    standsOut: isStuck(queue),
  };
}

session.addEventListener("logout", () => {
  named = undefined;
  showLongest();
});
