// Hot keys and slow requests, as an administrator sees them.

import { MARKUP, redis } from "./keys.mjs";
import { checkLook, choose } from "./page.mjs";

export async function checkTraffic(opened, ip) {
  const { page } = opened;
  await choose(page, "Traffic");
  // A new leader counts anew, and a fast machine needs a longer script.
  const hot = page.locator("#hot-keys tr:first-child", { hasText: `${MARKUP}database 4` });
  const slow = page.locator("#slow-requests tr", { hasText: /^EVAL .* 1 odd.<img.*, reports.*\d m?s/ }).first();
  await repeatUntil(hot, () => redis(ip, "SELECT 4", ...Array(500).fill(`GET ${MARKUP}`)));
  await repeatUntil(slow, (round) =>
    redis(ip, "CLIENT SETNAME reports", `EVAL for\ti=1,${round}e7\tdo\tend 1 ${MARKUP}`));
  await checkLook(opened);
  await choose(page, "Keys");
}

async function repeatUntil(locator, work) {
  for (let round = 1; round <= 20; round++) {
    await work(round);
    if (await locator.waitFor({ timeout: 2000 }).then(() => true, () => false)) return;
  }
  await locator.waitFor();
}
