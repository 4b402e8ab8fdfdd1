// The fields of /api/stream that the page uses, mirroring `Update` in src/dashboard/state.rs. Only
// the type checker reads this file.

export interface Update {
  status: Status | null;
  findings: Finding[];
  backups: Backups | null;
  chosen: Cluster[];
  events: ClusterEvent[];
  samples: Sample[];
  administered: boolean;
}

/** A shard, or the cluster if it is not a shard. */
export interface Cluster {
  id: number | null;
  status: Status;
  backups: Backups | null;
}

export interface Finding {
  id: string;
  severity: "critical" | "warning" | "hint";
  node: string | null;
  cause: string;
  advice: string;
  shards?: number[];
}

export interface Status {
  cluster: string | null;
  at_ms: number;
  leader: string | null;
  lb: Balancer;
  servers: Record<string, Server>;
  settings: { name: string; value: string; source: string }[];
  wanted_voters: number | null;
  shards?: Shard[];
}

/** Both ends are included. */
export interface Range {
  first: number;
  last: number;
}

export interface Shard {
  id: number;
  is_own: boolean;
  state: string;
  /** The hash slots. */
  slots: Range[];
  /** The numbers of the whole databases. */
  databases: Range[];
  moves: {
    transfers?: { to: number; slots: Range[] }[];
    progress?: { percent: number };
  };
  hosts: string[];
  usage: {
    keys: number;
    memory_bytes: number;
    limit_bytes: number;
    reads_per_second: number;
    writes_per_second: number;
  } | null;
}

export interface ClusterNode {
  client: string;
  peer: string;
  pid?: number;
  version?: string;
  uptime_secs?: number;
  waiters?: number;
  subscribers?: number;
  conflicts?: { setting: string; node: string }[];
}

export interface Balancer extends ClusterNode {
  name: string;
  expect: number;
}

/** The optional fields are missing until the server has reported. */
export interface Server extends ClusterNode {
  state: "live" | "fresh" | "silent" | "stopped";
  role: string | null;
  vote: "voter" | "learner" | "removed" | null;
  standby: boolean;
  standby_lag: { ms: number; bytes: number } | null;
  term?: number;
  lag?: number | null;
  trouble?: string | null;
  keys?: number;
  memory_bytes?: number;
  limit_bytes?: number;
  evicts?: boolean;
  resident_bytes?: number;
  disk_bytes?: number;
  sync_us?: number;
  heard_ms?: number;
  longest?: Queue[];
}

export interface Queue {
  shard?: number | null;
  type: string;
  db: number;
  key: string | null;
  length: number;
  backlog?: { waiting: number; undrained_secs: number; groups: number; pending: number; group: string | null } | null;
}

/** A shard that is missing from a report, or null without shards, and the reason. */
type Failure = [number | null, string];

/** The reply of /api/longest, with keys in base64. */
export interface Longest {
  queues: Queue[];
  failures: Failure[];
}

/** The reply of /api/traffic, with hot keys in base64. */
export interface Traffic {
  hot: { shard: number | null; db: number; key: string; uses: number }[];
  failures: Failure[];
  slow: { at_ms: number; took_us: number; words: string[]; client: string; name: string }[];
}

export interface Backups {
  every_secs: number;
  last_ms: number | null;
  last_bytes: number;
  is_busy: boolean;
}

export interface ClusterEvent {
  number: number;
  at_ms: number;
  shard: number | null;
  is_warning: boolean;
  is_failover: boolean;
  text: string;
  steps: ClusterEvent[];
}

export interface Sample {
  at_ms: number;
  reads: number;
  writes: number;
  errors: number;
  hits: number | null;
  p50_us: number | null;
  p99_us: number | null;
  connections: number;
  memory_bytes: number;
  log_written_bytes: number;
  log_bytes: number;
  checkpoint_bytes: number;
  sync_us: number;
}
