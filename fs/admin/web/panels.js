// The panels that list things: jobs, staging, alerts, hosts, tiers and events.

import { bar, clipped, element, empty, fill } from "./dom.js";
import { UNKNOWN, byteRate, bytes, count, duration, latency, moment, percent, plural } from "./format.js";

/** @import { Alert, ClusterEvent, Drive, Host, JobIo, JobLoad, Organization, Stager, StagingJob, Status } from "./api.js" */

const LISTED_JOBS = 20;
/** Above this number of hosts, each gets a smaller card. */
const DETAILED_HOSTS = 6;
/** @type {Record<string, string | undefined>} */
const PHASE_TONES = { STAGING: "read", OUTGOING: "write", WAIT_INFRA: "warning", WAIT_USER: "warning", PARKED: "warning" };
const DRIVE_TONES = { up: "info", slow: "warning", damaging: "warning", down: "critical", failed: "critical", unknown: "idle" };

/**
 * Replaces a panel's content by the reason why it could not be read.
 * @param {string} id
 * @param {string} reason
 */
export function showFailure(id, reason) {
  fill(id, "", empty("Not available", reason));
}

/** @param {Alert[]} alerts */
export function showAlerts(alerts) {
  if (alerts.length === 0) return fill("alerts", "", empty("No alerts", "Nothing needs attention."));
  const card = (/** @type {Alert} */ { severity, code, subject, cause, remedy }) =>
    element(
      "div",
      `alert ${severity}`,
      element("div", "spread", clipped("b", `${code}: ${subject}`), element("span", "pill", severity)),
      element("p", "", cause),
      element("p", "muted", `Remedy: ${remedy}`),
    );
  fill("alerts", `${alerts.length} active`, ...alerts.map(card));
}

/** @param {ClusterEvent[]} events Oldest first. */
export function showEvents(events) {
  if (events.length === 0) return fill("events", "", empty("No events"));
  const row = (/** @type {ClusterEvent} */ event) => {
    const time = element("span", `dot muted ${event.severity}`, moment(1000 * event.time_s));
    time.title = `${event.severity}, ${event.category}`;
    const actor = element("span", "muted", event.actor === "cluster" ? "" : ` (${event.actor})`);
    return element("div", "event", time, element("span", "", event.text, actor));
  };
  fill("events", "", ...events.map(row).reverse());
}

/** @param {JobIo} io */
export function showJobs({ jobs, truncated, silent_hosts: silent }) {
  const gap = silent.length > 0 ? `no reply from ${silent.join(", ")}` : truncated ? "the oldest jobs are left out" : "";
  if (jobs.length === 0) return fill("jobs", gap, empty("No I/O", "Jobs appear here while they use the filesystem."));
  const moved = (/** @type {JobLoad} */ job) => job.read_bytes_per_sec + job.write_bytes_per_sec;
  const total = jobs.reduce((sum, job) => sum + moved(job), 0);
  const number = (/** @type {string} */ text) => element("td", "number", text);
  const row = (/** @type {JobLoad} */ job) => {
    const share = bar(
      `${percent(moved(job) / total)} of the throughput`,
      ["read", job.read_bytes_per_sec / total],
      ["write", job.write_bytes_per_sec / total],
    );
    return element(
      "tr",
      "",
      clipped("td", job.job === null ? "no job" : String(job.job)),
      clipped("td", job.user ?? UNKNOWN, "muted"),
      element("td", "", share),
      number(String(job.nodes)),
      number(byteRate(job.read_bytes_per_sec)),
      number(byteRate(job.write_bytes_per_sec)),
      number(count(job.read_per_sec + job.write_per_sec)),
      number(count(job.meta_per_sec)),
      number(job.mean_us === null ? UNKNOWN : latency(job.mean_us)),
    );
  };
  const head = element(
    "tr",
    "",
    ...["Job", "User", "Share"].map((title) => element("th", "", title)),
    ...["Nodes", "Read", "Write", "IOPS", "Metadata/s", "Latency"].map((title) => element("th", "number", title)),
  );
  const rows = jobs.slice(0, LISTED_JOBS).map(row);
  const note = `${jobs.filter((job) => job.mean_us !== null).length} active, measured at the clients${gap && "; "}${gap}`;
  fill("jobs", note, element("table", "", element("thead", "", head), element("tbody", "", ...rows)));
}

/** @param {StagingJob} job */
function stagingItem(job) {
  const tone = job.blocked ? "warning" : (PHASE_TONES[job.phase] ?? "idle");
  const share = job.done_bytes / job.total_bytes;
  const item = element(
    "div",
    `item ${tone}`,
    element("div", "spread", clipped("span", `${job.job} ${job.name}`), element("span", "pill", job.phase)),
  );
  if (job.total_bytes > 0) {
    const left = job.eta_s === null ? "" : `, ${duration(job.eta_s)} left`;
    const amount = `${bytes(job.done_bytes)} of ${bytes(job.total_bytes)} ${job.outgoing ? "out" : "in"}${left}`;
    item.append(bar(amount, [tone, share]), element("p", "spread", clipped("span", amount), element("span", "", percent(share))));
  }
  // The first line has only the job and its phase.
  item.append(element("p", "lines", job.text.slice(job.text.indexOf("\n") + 1).trim()));
  return item;
}

/** @param {Stager | null} stager */
export function showStaging(stager) {
  if (!stager) return fill("staging", "", empty("No stager", "This installation does not stage data for Slurm."));
  if (stager.error) return showFailure("staging", stager.error);
  const reserved = stager.reserved_bytes ? `${bytes(stager.reserved_bytes)} reserved` : "";
  if (stager.queue.length === 0) return fill("staging", reserved, empty("The queue is empty"));
  const note = `${plural(stager.active_jobs, "job")}, ${stager.blocked_jobs} blocked, ${stager.parked_jobs} parked${reserved && ", "}${reserved}`;
  fill("staging", note, ...stager.queue.map(stagingItem));
}

/** @param {Drive} drive */
function driveBar(drive) {
  const fine = drive.class === "warm" ? "cold" : DRIVE_TONES.up;
  const tone = drive.state !== "up" ? DRIVE_TONES[drive.state] : drive.full ? "warning" : fine;
  const free = drive.free_bytes === null ? "" : `, ${bytes(drive.free_bytes)} free of ${bytes(drive.capacity_bytes)}`;
  const label = `drive-${drive.id}${drive.class === "warm" ? " (warm)" : ""}: ${drive.state}${drive.draining ? ", draining" : ""}${free}${drive.failure ? `, ${drive.failure}` : ""}`;
  const used = drive.free_bytes === null || tone === "critical" ? 0 : 1 - drive.free_bytes / drive.capacity_bytes;
  const made = bar(label, [tone, used]);
  made.classList.add(tone);
  made.classList.toggle("draining", drive.draining);
  return made;
}

/**
 * Returns a host's tone, the word for its state, and its place in the list.
 * @param {Host} host
 * @param {Drive[]} drives
 * @param {boolean} isReported Whether the cluster has reported its state.
 */
function condition(host, drives, isReported) {
  if (!isReported) return host.up ? { tone: "idle", word: "replies", rank: 1 } : { tone: "critical", word: "no reply", rank: 0 };
  if (!host.up) return { tone: "critical", word: "down", rank: 0 };
  const bad = drives.find((drive) => drive.state === "failed") ?? drives.find((drive) => drive.state !== "up");
  if (bad) return { tone: DRIVE_TONES[bad.state], word: `drive ${bad.state}`, rank: 1 };
  if (host.error) return { tone: "warning", word: "no reply", rank: 2 };
  if (host.slow) return { tone: "warning", word: "slow", rank: 2 };
  if (host.draining) return { tone: "info", word: "draining", rank: 3 };
  if (drives.some((drive) => drive.draining)) return { tone: "info", word: "drive draining", rank: 3 };
  return { tone: "ok", word: "up", rank: 4 };
}

/** @param {Status} status */
export function showHosts({ hosts, drives, error }) {
  if (hosts.length === 0) return showFailure("hosts", error?.reason ?? "The cluster has no hosts.");
  const cards = hosts.map((host) => {
    const own = drives.filter((drive) => drive.host === host.name);
    const { tone, word, rank } = condition(host, own, error === null);
    const warm = own.filter((drive) => drive.class === "warm").length;
    const kinds = plural(own.length, "drive") + (warm > 0 ? ` (${warm} warm)` : "");
    const space = `${host.free_bytes === null ? "" : `${bytes(host.free_bytes)} free of `}${bytes(host.capacity_bytes)}`;
    const uptime = host.uptime_s === null ? "" : `, up ${duration(host.uptime_s)}`;
    const card = element(
      "div",
      `host ${tone}`,
      element("div", "spread", clipped("b", host.name), element("span", "pill", word)),
      host.rack === null ? "" : clipped("div", `rack ${host.rack}`, "muted"),
      element("div", "drives", ...own.map(driveBar)),
      element("div", "", element("p", "", `${kinds}, ${space}`), clipped("p", host.address + uptime)),
    );
    return { rank, card };
  });
  cards.sort((a, b) => a.rank - b.rank);
  const grid = element("div", hosts.length > DETAILED_HOSTS ? "hosts dense" : "hosts", ...cards.map(({ card }) => card));
  fill("hosts", "a bar is a drive's used space, with parity: turquoise if warm, dashed if draining", grid);
}

/** @param {Organization} organization */
function organizationItem({ name, capacity_bytes: capacity, allocated_bytes: allocated, hot_bytes: hot }) {
  const unused = Math.max(0, allocated - (hot ?? 0));
  return element(
    "div",
    "item organization",
    element("div", "spread", clipped("b", `Organization ${name}`), element("span", "muted", `capacity ${bytes(capacity)}`)),
    bar(`${percent(allocated / capacity)} given to filesystems`, ["hot", (hot ?? 0) / capacity], ["idle", unused / capacity]),
    element(
      "div",
      "legend",
      element("span", "dot hot", "Hot", element("b", "", hot === null ? UNKNOWN : bytes(hot))),
      element("span", "dot idle", "Given to filesystems", element("b", "", bytes(allocated))),
    ),
  );
}

/**
 * @param {Pick<Status, "filesystems" | "tiers" | "error">} status
 * @param {Organization[]} organizations
 */
export function showTiers({ filesystems, tiers, error }, organizations) {
  if (filesystems.length + organizations.length === 0) return error ? showFailure("tiers", error.reason) : fill("tiers", "", empty("No filesystems"));
  const items = filesystems.map(({ name, usage, error }) => {
    const size = usage ? `${bytes(usage.used_bytes)}, ${count(usage.used_files)} files` : "";
    const limit = usage?.capacity_bytes ? `, capacity ${bytes(usage.capacity_bytes)}` : "";
    const item = element("div", "item", element("div", "spread", clipped("b", name), element("span", "muted", size + limit)));
    if (usage) {
      const { hot_bytes: hot, cold_bytes: cold } = usage;
      item.append(
        bar(`${percent(hot / (hot + cold))} hot`, ["hot", hot / (hot + cold)], ["cold", cold / (hot + cold)]),
        element(
          "div",
          "legend",
          element("span", "dot hot", "Hot", element("b", "", bytes(hot))),
          element("span", "dot cold", "Cold only", element("b", "", bytes(cold))),
        ),
      );
      const { dedup = "off", deduplicated_bytes: saved = 0 } = usage;
      if (dedup !== "off" || saved > 0) item.append(element("p", "", `Deduplication (${dedup}) saved ${bytes(saved)}`));
    } else {
      item.append(element("p", "", error ?? "Usage unknown"));
    }
    const own = tiers.filter((tier) => tier.filesystem === name);
    for (const tier of own) {
      const [tone, word] =
        tier.reachable === null ? ["idle", "unknown"] : tier.reachable ? ["ok", "reachable"] : ["critical", "unreachable"];
      item.append(element("div", "spread", clipped("p", `${tier.name}: ${tier.url}`), element("span", `pill ${tone}`, word)));
    }
    if (own.length === 0) item.append(element("p", "", "No cold tier"));
    return item;
  });
  fill("tiers", "", ...organizations.map(organizationItem), ...items);
}
