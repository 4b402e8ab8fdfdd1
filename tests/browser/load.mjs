// The charts show the traffic of the whole cluster, not only that of the page's own load balancer.

import { connect } from "node:net";

import { choose } from "./page.mjs";

/// Sends all traffic to a second load balancer, and waits until the charts of the first show it.
export async function checkLoadElsewhere({ page }, store, ip) {
  await choose(page, "Overview");
  store("addlb", "--name", "other", "--cip", ip, "--sip", ip, "--cport", "5004", "--sport", "5003");
  const sockets = Array.from({ length: 20 }, () => connect(5004, ip).resume());
  const requests = `get missing\r\nset large 0 0 ${2 ** 21}\r\n${"x".repeat(2 ** 21)}\r\n`;
  const sender = setInterval(() => sockets[0].writableLength || sockets[0].write(requests), 250);
  const shows = (chart, text) => page.locator(`#${chart} .value b`, { hasText: text }).first().waitFor();
  try {
    await shows("connections", /^2\d$/);
    await shows("errors", /[1-9]/);
    await shows("operations", /[1-9]/);
    await shows("latency", /\d/);
    await shows("hits", /\d/);
  } finally {
    clearInterval(sender);
    for (const socket of sockets) socket.destroy();
  }
  store("stop", "other");
}
