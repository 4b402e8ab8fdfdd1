// States of a cluster that take long to bring about, as a load balancer sends them to the page.

const NOW = Date.UTC(2026, 0, 15, 12, 30, 20);
const MIB = 2 ** 20;
export const HOSTILE = `<img src=x onerror="document.title='run'">\u202e\u001b[2J${"W".repeat(200)}`;

const queue = (type, db, key, length, more) =>
  ({ type, db, key, length, backlog: { waiting: length, undrained_secs: 0, groups: 0, pending: 0, group: null, ...more } });

const LONGEST = [
  queue("list", 0, null, 20_000, { undrained_secs: 7200 }),
  queue("list", 0, "queue:default", 12_480),
  queue("list", 0, "queue:mailers", 3112, { undrained_secs: 900 }),
  queue("list", 1, "celery", 240, { undrained_secs: 4 }),
  queue("stream", 0, "bull:video:events", 10_004, { waiting: 0 }),
  queue("stream", 0, "orders", 1730, { waiting: 412, pending: 12, groups: 2, group: "billing" }),
  queue("zset", 0, "retry", 9000, { waiting: 3 }),
];

const server = (number, more) => ({
  state: "live", role: "follower", vote: "voter", client: `10.0.0.${number}:7001`, peer: `10.0.0.${number}:6001`,
  term: 3, lag: 0, trouble: null, keys: 120_400, memory_bytes: 41 * MIB, limit_bytes: 64 * MIB, evicts: false,
  resident_bytes: (70 + number) * MIB, disk_bytes: 112 * MIB, sync_us: 700 + 130 * number, pid: 4000 + number,
  uptime_secs: 86_400 * 3, version: "0.1.0", heard_ms: 80, conflicts: [], longest: LONGEST, ...more,
});

const event = (number, agoMs, text, more) =>
  ({ number, at_ms: NOW - agoMs, is_warning: false, is_failover: false, text, steps: [], ...more });

const finding = (severity, id, node, cause, advice) => ({ severity, id, node, cause, advice });

/// A sample for each second. `change` gets how many seconds ago that was.
const samples = (seconds, change = () => ({})) => Array.from({ length: seconds }, (_, place) => {
  const [ago, wave] = [seconds - 1 - place, 1 + Math.sin(place / 17) / 7 + Math.sin(place * 1.7) / 30];
  return {
    at_ms: NOW - ago * 1000, reads: 9000 * wave, writes: 2400 * wave, errors: 0, hits: 0.93, p50_us: 400 * wave,
    p99_us: 2100 / wave, connections: 48, memory_bytes: 73 * MIB, log_written_bytes: 300_000 * wave,
    log_bytes: 30 * MIB + place * 90_000, checkpoint_bytes: 41 * MIB, sync_us: 1090 * wave, ...change(ago),
  };
});

/// A healthy cluster of three, after `change`.
function state(change) {
  const update = {
    status: {
      cluster: "5c01a2f49be04d7788c1e0d2a7b3f610", at_ms: NOW, leader: "srv-2", wanted_voters: 3,
      lb: { name: "lb-1", client: "10.0.0.9:5002", peer: "10.0.0.9:5001", pid: 3999, version: "0.1.0", expect: 3, waiters: 25, subscribers: 6 },
      servers: { "srv-1": server(1), "srv-2": server(2, { role: "leader" }), "srv-3": server(3) },
      settings: [
        { name: "users", value: "2", source: "store user" },
        { name: "memory-limit", value: "64 MiB", source: "set by alice" },
        { name: "evict", value: "off", source: "default" },
        { name: "backup-to", value: "/srv/backups", source: "the servers' options" },
      ],
    },
    findings: [],
    chosen: [],
    backups: { every_secs: 3600, last_ms: NOW - 720_000, last_bytes: 41 * MIB, is_busy: false },
    events: [
      event(1, 280_000, "srv-3 is back for clients at 10.0.0.3:7001 as server 3"),
      event(2, 279_000, "srv-2 leads in term 3"),
    ],
    samples: samples(300),
    administered: false,
  };
  change(update, update.status.servers);
  return update;
}

function kill(update, name) {
  Object.assign(update.status.servers[name], { state: "silent", role: null, heard_ms: 42_000 });
  update.findings.push(finding("warning", "server-away", name, `${name} is down: it is silent`,
    `look at the end of its server.log, then start it: \`store start ${name}\``));
}

export const NO_LEADER = event(3, 41_012, "no leader", { is_warning: true });

export const STATES = {
  well: state(() => {}),
  young: state((update) => {
    Object.assign(update, { samples: samples(20), backups: null });
    update.findings.push(finding("hint", "no-backups", null,
      "no backups are scheduled, and replicas do not protect against accidental deletion",
      "name a folder or a bucket in the backup-to setting; `store config` shows the settings"));
  }),
  failover: state((update, servers) => {
    kill(update, "srv-2");
    update.status.leader = "srv-1";
    Object.assign(servers["srv-1"], { role: "leader", term: 4 });
    servers["srv-3"].term = 4;
    const steps = [NO_LEADER, event(4, 41_004, "srv-1 went from follower to candidate")];
    const text = "srv-1 leads in term 4, because the process of srv-2 has ended";
    update.events.push(event(5, 41_000, text, { is_failover: true, steps }));
    update.samples = samples(130, (ago) => (ago === 40 ? { p99_us: 14_000, writes: 1700 } : {}));
  }),
  degraded: state((update, servers) => {
    Object.assign(servers["srv-3"], { state: "silent", role: null, vote: "removed", heard_ms: 50_000 });
    Object.assign(servers["srv-1"], { trouble: "slow-disk", conflicts: [{ setting: "memory-limit", node: "2 MiB" }] });
    update.findings.push(
      finding("warning", "fewer-voters", null, "the cluster has only 2 of the 3 voters that are wanted",
        "add a server with `store addsrv`, or accept fewer with `store config set voters 2`"),
      finding("warning", "server-trouble", "srv-1", "srv-1 has a problem: slow-disk", "find out what else is using its disk"));
  }),
  leaderless: state((update) => {
    update.status.leader = null;
    update.findings.push(finding("critical", "no-leader", null,
      "no server leads: 1 of 3 voters are live, and a leader needs 2", "start the others"));
    kill(update, "srv-2");
    kill(update, "srv-3");
    update.events.push(NO_LEADER);
    update.samples = samples(300, (ago) => (ago < 41 ? { reads: 0, writes: 0, errors: 21, hits: null } : {}));
  }),
  full: state((update, servers) => {
    servers["srv-2"].memory_bytes = 64 * MIB;
    update.findings.push(finding("critical", "store-full", null,
      "the store is full, and refuses writes: its data uses 64 MiB of 64 MiB",
      "delete keys, or raise the limit: `store config set memory-limit 128`"));
    update.samples = samples(300, (ago) => (ago < 70 ? { errors: 2300 } : {}));
  }),
  forming: state((update) => {
    Object.assign(update.status, { cluster: null, leader: null, servers: {}, settings: [], wanted_voters: null });
    Object.assign(update, { backups: null, events: [], samples: [] });
    update.findings.push(finding("critical", "no-cluster", null, "there is no cluster yet", "add a server"));
  }),
  sharded: state((update) => {
    const scattered = Array.from({ length: 4096 }, (_, place) => ({ first: 2 * place, last: 2 * place }));
    const usage = { keys: 120_400, memory_bytes: 41 * MIB, limit_bytes: 64 * MIB, reads_per_second: 4500, writes_per_second: 1200 };
    const shard = (id, slots, more) => ({ id, is_own: id === 1, state: "serving", slots, databases: [], moves: {}, hosts: [`10.0.${id}.9:5002`], usage, ...more });
    update.status.shards = [
      shard(1, scattered, { databases: [{ first: 1, last: 2 }, { first: 4, last: 255 }], moves: { transfers: [{ to: 2, slots: scattered.slice(0, 9) }], progress: { percent: 40 } } }),
      shard(2, [{ first: 8192, last: 12_287 }], {
        databases: [{ first: 3, last: 3 }], moves: { transfers: [{ to: 1, slots: [{ first: 16_387, last: 16_387 }] }] },
      }),
      shard(3, [{ first: 12_288, last: 16_383 }], { state: "unreachable", usage: null }),
    ];
    const { status, backups } = update;
    update.chosen = [{ id: 1, status, backups }, { id: 2, status, backups: { ...backups, last_ms: NOW - 3_000_000 } }];
    update.findings.push(finding("critical", "shard-down", null, "this load balancer cannot reach any load balancer of shard 3",
      "`store status --lb 10.0.3.9:5002` shows that shard"));
  }),
  grown: state((update) => {
    const slots = [{ first: 0, last: 16_383 }];
    const shard = (id, more) => ({ id, is_own: id === 1, state: "serving", slots: [], databases: [], moves: {}, hosts: [`10.0.${id}.9:5002`], usage: null, ...more });
    const transfers = [{ to: 3, slots: [...slots, { first: 16_385, last: 16_386 }] }];
    update.status.shards = [
      shard(1, { slots, databases: [{ first: 0, last: 2 }, { first: 4, last: 255 }], moves: { transfers, progress: { percent: 40 } } }),
      shard(2, { databases: [{ first: 3, last: 3 }] }),
      shard(3),
    ];
    update.chosen = [1, 2, 3].map((id) => ({ id, status: update.status, backups: update.backups }));
  }),
  hostile: state((update, servers) => {
    const client = "[2001:db8:85a3:8d3:1319:8a2e:370:7348]:17001";
    for (let number = 4; number <= 7; number += 1) servers[`${"long".repeat(15)}-${number}`] = server(number, { client });
    servers.unheard = { state: "silent", role: null, vote: "learner", client, peer: client };
    update.status.lb.client = client;
    update.status.servers[update.status.leader].longest = [{ type: "list", db: 15, key: HOSTILE, length: 12_000_000 }];
    update.status.settings.push({ name: "keep", value: HOSTILE, source: HOSTILE });
    update.findings.push(finding("warning", "node-closed", null, HOSTILE, `\`${HOSTILE}\` \``));
    update.events.push(event(3, 0, HOSTILE, { steps: [event(0, 0, HOSTILE)] }));
  }),
};

/// Runs in a page before its scripts. From then on, it gets `window.update` instead of the stream,
/// at once and when `window.send` is called, and nothing while that is null.
export function replaceStream(first) {
  window.update = first;
  window.EventSource = class extends EventTarget {
    constructor() {
      super();
      window.send = () => window.update && this.dispatchEvent(new MessageEvent("message", { data: JSON.stringify(window.update) }));
      setTimeout(window.send);
    }

    close() {}
  };
  setInterval(() => window.send?.(), 1000);
}
