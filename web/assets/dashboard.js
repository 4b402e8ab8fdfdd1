// Receives cluster updates as server-sent events, and switches between views.

/** @import { Finding, Update } from "./update.js" */
import { showAdministration } from "./administration.js";
import { choice, chosenShard, ownShard, showChoices } from "./choice.js";
import { showCluster } from "./cluster.js";
import { part, patch } from "./dom.js";
import { failovers, showEvents } from "./events.js";
import { showFindings } from "./findings.js";
import { clock } from "./format.js";
import "./keys.js";
import { showLoad } from "./load.js";
import { setPlacement } from "./placement.js";
import { showQueues } from "./queues.js";
import { resumeSession } from "./session.js";
import { showSettings } from "./settings.js";
import { showShards } from "./shards.js";
import { showTraffic } from "./traffic.js";

// Updates arrive every second, and the stream reconnects every two minutes. Only a longer silence
// is reported.
const PATIENCE_MS = 5000;

/** @type {Finding} The only finding that the load balancer cannot report itself. */
const LOST = {
  id: "page-not-connected", severity: "critical", node: null,
  cause: "this page gets no updates from the load balancer",
  advice: "the servers may still be healthy: check with `store status`. The page keeps trying",
};

let heardAt = 0;

/** @param {Update} update */
function show({ status, findings, backups, chosen, events, samples, administered }) {
  const shard = chosenShard();
  if (status) {
    showChoices(status.shards ?? []);
    setPlacement(status.shards ?? []);
  }
  // The chosen shard is gone, so this update is not about the new choice.
  if (shard !== chosenShard()) return;
  document.body.toggleAttribute("data-administered", administered);
  showEvents(events, status?.lb.pid);
  showLoad(samples, failovers());
  showFindings(findings, status ? [status.lb.name, ...Object.keys(status.servers)] : []);
  if (!status) return showAsOld();
  heardAt = Date.now();
  delete document.body.dataset.old;
  const clusters = ownShard() === null ? [{ id: null, status, backups }] : chosen;
  showCluster(status, clusters, findings, status.at_ms);
  showShards(status.shards ?? []);
  showQueues(clusters);
  showSettings(clusters);
  showAdministration(status);
  showTraffic();
}

function showAsOld() {
  document.body.dataset.old = "";
  patch(part("detail"), heardAt ? `The figures below are from ${clock(heardAt)}.` : "");
}

/** @type {EventSource | undefined} */
let stream;
/** @type {ReturnType<typeof setTimeout> | undefined} */
let silence;

// Detect failure by timeout: a hung load balancer does not close the connection, and browsers do
// not reconnect after an HTTP error.
function awaitUpdate() {
  clearTimeout(silence);
  silence = setTimeout(() => {
    showFindings([LOST], [], "The load balancer does not answer");
    showAsOld();
    connect();
  }, PATIENCE_MS);
}

function connect() {
  stream?.close();
  stream = new EventSource(chosenShard() === null ? "/api/stream" : `/api/stream?shard=${chosenShard()}`);
  stream.addEventListener("message", ({ data }) => {
    awaitUpdate();
    show(JSON.parse(data));
  });
  awaitUpdate();
}
connect();
choice.addEventListener("change", () => {
  // The figures belong to the previous choice until the first update arrives.
  document.body.dataset.old = "";
  connect();
});

function showView() {
  const links = [...document.querySelectorAll("nav a")];
  const current = links.find((link) => link.getAttribute("href") === location.hash) ?? links[0];
  for (const link of links) {
    link.ariaCurrent = link === current ? "page" : null;
    part(`${link.getAttribute("href")?.slice(1)}-view`).hidden = link !== current;
  }
  part("entrance").hidden = !current.hasAttribute("data-needs-token");
  part("shard-choice").hidden = current.hasAttribute("data-ignores-shard-choice");
  showTraffic();
}
addEventListener("hashchange", showView);
showView();
resumeSession();

const root = document.documentElement;
const remembered = localStorage.getItem("theme");
if (remembered) root.dataset.theme = remembered;
part("theme").addEventListener("click", () => {
  const isDark = (root.dataset.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches && "dark")) === "dark";
  root.dataset.theme = isDark ? "light" : "dark";
  localStorage.setItem("theme", root.dataset.theme);
});
