// The longest lists and streams, and the clients that wait. Only an administrator sees all keys.

/** @import { Queue, Status } from "./update.js" */
import { isLive } from "./cluster.js";
import { element, part, patch } from "./dom.js";
import { exact, visible } from "./format.js";
import { ask, session } from "./session.js";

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
  // Once it is there, it stays. Otherwise a queue that is often empty would move the page.
  if (reported.length || clients) part("queues").hidden = false;
  if (wantsKeys() && leader && !isAsking && reported.some(({ key }) => key === null)) askForKeys();
  else named = undefined;
  showLongest();
}

async function askForKeys() {
  isAsking = true;
  // Without an answer, the reported lengths are shown, and the findings say what is wrong.
  const answer = await ask("/api/longest", "").catch(() => undefined);
  named = answer && wantsKeys() ? JSON.parse(new TextDecoder().decode(answer)) : undefined;
  isAsking = false;
  showLongest();
}

function showLongest() {
  const all = named ?? reported;
  for (const type of ["list", "stream"]) {
    const queues = all.filter((queue) => queue.type === type);
    const rows = queues.map((queue) => row(queue, queues[0].length));
    const none = element("tr", {}, element("td", { colspan: 3, class: "soft" }, "There are none."));
    patch(part(`longest-${type}s`), ...(rows.length ? rows : [none]));
  }
  part("hidden-keys").hidden = all.every(({ key }) => key !== null);
}

/**
 * @param {Queue} queue
 * @param {number} most the length of the longest one
 */
function row({ key, db, length }, most) {
  const text = visible(key ?? "hidden key");
  return element("tr", {},
    element("th", { scope: "row" },
      element("div", key === null ? { class: "soft" } : { class: "address", title: text }, text),
      element("progress", { max: most || 1, value: length, "aria-hidden": "true" })),
    element("td", { class: "number soft" }, String(db)),
    element("td", { class: "number" }, exact(length)));
}

session.addEventListener("logout", () => {
  named = undefined;
  showLongest();
});
