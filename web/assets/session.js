// Administrator login and authenticated requests. Only this module has the token.

import { field, part } from "./dom.js";

const decoder = new TextDecoder();
let token = "";

/** The target of the "login" and "logout" events. */
export const session = new EventTarget();

/**
 * Posts a request and returns the reply's bytes. Throws the reply's text if it is refused.
 * @param {string} path
 * @param {BodyInit} body
 * @param {AbortSignal} [signal]
 */
export async function ask(path, body, signal) {
  const headers = { Authorization: `Bearer ${token}`, "Content-Type": "text/plain" };
  const answer = await fetch(path, { method: "POST", headers, body, signal }).catch(() => {
    throw new Error("The load balancer does not answer. It may still have received the request.");
  });
  const bytes = new Uint8Array(await answer.arrayBuffer());
  if (answer.ok) return bytes;
  const why = decoder.decode(bytes).trim() || `The answer is ${answer.status}.`;
  if (answer.status === 401) logOut(why);
  throw new Error(why);
}

/**
 * Shows the result or error of `work` in the element `id`.
 * @param {string} id
 * @param {() => Promise<string | void>} work
 */
export async function tell(id, work) {
  const outcome = part(id);
  outcome.textContent = "";
  try {
    outcome.textContent = String((await work()) ?? "");
    outcome.classList.remove("failed");
  } catch (error) {
    outcome.textContent = error instanceof Error ? error.message : String(error);
    outcome.classList.add("failed");
  }
}

/**
 * Runs `work` when the form `id` is submitted, and blocks resubmission until it finishes.
 * @param {string} id
 * @param {string} outcome the id of the element that shows the result
 * @param {() => Promise<string | void>} work
 */
export function onSubmit(id, outcome, work) {
  const form = part(id);
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (form.ariaBusy) return;
    form.ariaBusy = "true";
    await tell(outcome, work);
    form.ariaBusy = null;
  });
}

/** @param {string} why */
function logOut(why) {
  token = "";
  delete document.body.dataset.loggedIn;
  part("login-outcome").textContent = why;
  session.dispatchEvent(new Event("logout"));
}

onSubmit("login", "login-outcome", async () => {
  token = field("token").value.trim();
  // The token is sent in a header, so it must be printable ASCII.
  if (!/^[!-~]+$/.test(token)) throw new Error("The token is wrong: it must contain only letters and digits.");
  // The load balancer checks the token itself, so this works without a leader.
  await ask("/api/login", "");
  field("token").value = "";
  document.body.dataset.loggedIn = "";
  session.dispatchEvent(new Event("login"));
});
part("logout").addEventListener("click", () => logOut(""));
