// Calls the REST API. The types list the fields that the page uses; the OpenAPI document describes all of them.

/**
 * @typedef {{ name: string, address: string, up: boolean, draining: boolean, slow: boolean, capacity_bytes: number,
 *   free_bytes: number | null, uptime_s: number | null, error: string | null, rack: string | null }} Host
 * @typedef {{ id: number, host: string, state: "up" | "slow" | "damaging" | "down" | "failed" | "unknown", full: boolean,
 *   capacity_bytes: number, free_bytes: number | null, failure: string | null, class: string, draining: boolean }} Drive
 * @typedef {{ bytes_per_sec: number, full_in_s: number | null }} Trend
 * @typedef {{ total_bytes: number, used_bytes: number, reserved_bytes: number, trend: Trend | null }} Capacity
 * @typedef {{ done_bytes: number, total_bytes: number, bytes_per_sec: number, eta_s: number | null,
 *   stalled: string | null }} Rebuild
 * @typedef {{ whole: boolean, degraded_stripes: number, unreadable_groups: number,
 *   rebuild: Rebuild | null }} Redundancy
 * @typedef {{ left_bytes: number, bytes_per_sec: number, eta_s: number | null }} Progress
 * @typedef {{ paused: string[], balance: Progress | null, rewrite: { progress: Progress } | null,
 *   compaction?: Progress | null,
 *   scrub: Progress | null }} Background
 * @typedef {{ used_bytes: number, hot_bytes: number, cold_bytes: number, used_files: number,
 *   capacity_bytes?: number | null, dedup?: string, deduplicated_bytes?: number }} Usage
 * @typedef {{ name: string, usage: Usage | null, error: string | null }} Filesystem
 * @typedef {{ filesystem: string, name: string, url: string, reachable: boolean | null }} Tier
 * @typedef {{ job: number, name: string, phase: string, outgoing: boolean, done_bytes: number, total_bytes: number,
 *   eta_s: number | null, blocked: boolean, text: string }} StagingJob
 * @typedef {{ error: string | null, active_jobs: number, blocked_jobs: number, parked_jobs: number,
 *   reserved_bytes: number | null, queue: StagingJob[] }} Stager
 * @typedef {{ time_ms: number, age_ms: number, health: "ok" | "warning" | "critical", cluster: string, geometry: string,
 *   error: { reason: string } | null, hosts: Host[], drives: Drive[], capacity: Capacity | null,
 *   warm_capacity?: Capacity | null,
 *   redundancy: Redundancy | null, filesystems: Filesystem[], tiers: Tier[], stager: Stager | null,
 *   background: Background, racks: { name: string, may_fail: boolean }[], sessions: number | null }} Status
 *
 * @typedef {{ code: string, severity: string, subject: string, cause: string, remedy: string }} Alert
 * @typedef {{ time_s: number, severity: string, category: string, text: string, actor: string }} ClusterEvent
 *
 * @typedef {{ time_ms: number, ops: { read_per_sec: number, write_per_sec: number, meta_per_sec: number },
 *   throughput: { read_bytes_per_sec: number, write_bytes_per_sec: number },
 *   latency: Record<"read" | "write" | "meta", { p99_us: number } | null> }} RatePoint
 * @typedef {{ time_ms: number, total_bytes: number, used_bytes: number }} CapacityPoint
 * @typedef {{ rates: RatePoint[], capacity: CapacityPoint[] }} History
 *
 * @typedef {{ job: number | null, user: string | null, nodes: number, read_bytes_per_sec: number,
 *   write_bytes_per_sec: number, read_per_sec: number, write_per_sec: number, meta_per_sec: number,
 *   mean_us: number | null }} JobLoad
 * @typedef {{ jobs: JobLoad[], truncated: boolean, silent_hosts: string[] }} JobIo
 *
 * @typedef {{ name: string, capacity_bytes: number, allocated_bytes: number, hot_bytes: number | null,
 *   filesystems: Filesystem[], tiers: Tier[] }} Organization
 *
 * @typedef {{ status: Status, alerts: { alerts: Alert[] }, events: { events: ClusterEvent[] }, history: History,
 *   "jobs/io": JobIo, organizations: Organization[], login: { ldap: boolean } }} Replies
 */

export const TIMEOUT_MS = 10_000;

/** A request that the API refused or could not serve. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * @template {keyof Replies} Route
 * @param {Route} route
 * @param {string} token
 * @param {string} [query]
 * @param {number} [timeoutMs]
 * @returns {Promise<Replies[Route]>}
 */
export const get = (route, token, query = "", timeoutMs = TIMEOUT_MS) =>
  call("GET", `${route}${query && "?"}${query}`, token, undefined, timeoutMs);

/**
 * @param {string} user
 * @param {string} password
 * @returns {Promise<{ token: string }>}
 */
export const login = (user, password) => call("POST", "login", "", JSON.stringify({ user, password }));

/** @param {string} token */
export const logout = (token) => call("DELETE", "login", token);

/**
 * @param {string} method
 * @param {string} path
 * @param {string} token
 * @param {string} [body]
 * @param {number} [timeoutMs]
 */
async function call(method, path, token, body, timeoutMs = TIMEOUT_MS) {
  const response = await fetch(`api/v1/${path}`, {
    method,
    body,
    headers: token ? { Authorization: `Bearer ${token}` } : {},
    cache: "no-store",
    signal: AbortSignal.timeout(timeoutMs),
  }).catch((cause) => {
    throw new Error(`${location.host} does not respond`, { cause });
  });
  if (response.ok) return response.json();
  // The error page of a proxy is not JSON.
  const problem = await response.json().catch(() => null);
  throw new ApiError(response.status, problem?.error ?? `${location.host} replied with HTTP ${response.status}`);
}
