// Hot keys and slow requests. They reveal keys, so only administrators can see them.

/** @import { Traffic } from "./update.js" */
import { part } from "./dom.js";
import { clock, count, duration } from "./format.js";
import { showRanking } from "./ranking.js";
import { ask, session } from "./session.js";

const DAY_MS = 86_400_000;

let isAsking = false;

const isWanted = () => "loggedIn" in document.body.dataset && !part("traffic-view").hidden && !document.hidden;

/** Refreshes the view if it is visible. */
export async function showTraffic() {
  if (isAsking || !isWanted()) return;
  isAsking = true;
  try {
    const answer = await ask("/api/traffic", "");
    if (isWanted()) show(JSON.parse(new TextDecoder().decode(answer)));
  } catch (error) {
    clear(error instanceof Error ? error.message : String(error));
  }
  isAsking = false;
}

/** @param {Traffic} traffic */
function show({ hot, why_no_hot, slow }) {
  showRanking("hot-keys", hot.map(({ db, key, uses }) =>
    ({ name: key, notes: [db > 0 && `database ${db}`], size: uses, figures: [count(uses)] })), why_no_hot ?? undefined);
  showRanking("slow-requests", slow.map(({ words, client, name, took_us, at_ms }) =>
    ({ name: words.join(" "), notes: [client, name], size: took_us, figures: [duration(took_us), when(at_ms)] })));
}

/** @param {number} ms */
const when = (ms) =>
  (Date.now() - ms < DAY_MS ? clock(ms) : new Date(ms).toLocaleDateString("en", { month: "short", day: "numeric" }));

/** @param {string} why */
function clear(why) {
  for (const id of ["hot-keys", "slow-requests"]) showRanking(id, [], why);
}

session.addEventListener("login", showTraffic);
session.addEventListener("logout", () => clear(""));
