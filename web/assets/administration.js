// Administrative commands for the cluster.

/** @import { Status } from "./update.js" */
import { isLive, members } from "./cluster.js";
import { element, field, part, patch } from "./dom.js";
import { ask, onSubmit } from "./session.js";

/**
 * Fills a server dropdown. Keeps the selection if it is still listed, and otherwise clears it.
 * @param {string} id
 * @param {string[]} names
 */
function offer(id, names) {
  const [list, now] = [field(id), JSON.stringify(names)];
  if (list.dataset.names === now) return;
  list.dataset.names = now;
  const chosen = list.value;
  const options = names.map((name) => element("option", { value: name }, name));
  list.replaceChildren(element("option", { value: "" }, "Choose a server"), ...options);
  list.value = names.includes(chosen) ? chosen : "";
}

/** @param {Status} status */
export function showAdministration(status) {
  const all = members(status);
  const successors = all.filter(([name, server]) => name !== status.leader && server.vote === "voter" && isLive(server));
  offer("successor", successors.map(([name]) => name));
  offer("removed", all.map(([name]) => name));
  allowRemoval();
  patch(part("join"), `store addsrv --join ${status.lb.peer} --cip ADDRESS --sip ADDRESS`);
}

function allowRemoval() {
  const name = field("removed").value;
  field("remove").disabled = !name || field("removed-again").value.trim() !== name;
}

/** @type {(path: string, line: string) => Promise<string>} */
const order = async (path, line) => new TextDecoder().decode(await ask(path, line)).trim();

onSubmit("transfer", "transfer-outcome", () => order("/api/transfer", field("successor").value));
onSubmit("backup", "backup-outcome", () => order("/api/backup", ""));
onSubmit("removal", "removal-outcome", () => {
  field("removed-again").value = "";
  allowRemoval();
  return order("/api/remove", field("removed").value);
});
part("removal").addEventListener("input", allowRemoval);
