// The top of the page: the health verdict, the summary tiles and the charts.

import { Chart } from "./chart.js";
import { bar, element, find, update } from "./dom.js";
import { UNKNOWN, byteRate, bytes, count, countRate, duration, latency, percent, plural } from "./format.js";

/** @import { Alert, Capacity, History, RatePoint, Status } from "./api.js" */

const VERDICTS = { ok: "Healthy", warning: "Warning", critical: "Critical" };

const throughputChart = new Chart("throughput", byteRate, 1024, 1 << 20);
const iopsChart = new Chart("iops", countRate, 1000, 20);
const latencyChart = new Chart("latency", latency, 1000, 200);
const capacityChart = new Chart("capacity", bytes, 1024, 1 << 20);

export function clearCharts() {
  for (const chart of [throughputChart, iopsChart, latencyChart, capacityChart]) chart.show(null);
}

/**
 * @param {string} tone
 * @param {string} verdict
 * @param {string} detail
 */
export function showVerdict(tone, verdict, detail) {
  find("#health").className = tone;
  update(find("#health .figure"), verdict);
  update(find("#health p"), detail);
  document.title = `${verdict} · Forebay ${find("#cluster").textContent}`;
}

/** @param {Status} status */
const sessions = (status) => (status.sessions === null ? "sessions unknown" : plural(status.sessions, "client session"));

/**
 * @param {Status} status
 * @param {Alert[]} alerts The most severe first.
 */
export function showHealth(status, alerts) {
  const fine = `Erasure code ${status.geometry}, ${sessions(status)}`;
  showVerdict(status.health, VERDICTS[status.health], status.health === "ok" ? fine : (alerts[0]?.cause ?? ""));
}

/**
 * @param {string} title
 * @param {string} value Its first word is shown large.
 * @param {string} detail
 * @param {string} [tone]
 * @param {...HTMLElement} extra
 */
function tile(title, value, detail, tone = "", ...extra) {
  const [first, ...rest] = value.split(" ");
  const figure = element("div", `figure clip ${tone && `toned ${tone}`}`, first, element("small", "", ` ${rest.join(" ")}`));
  return element("div", "tile", element("h2", "", title), figure, ...extra, element("p", "", detail));
}

/** @param {Capacity | null} capacity */
function capacityTile(capacity) {
  if (!capacity) return tile("Hot tier", UNKNOWN, "not reported");
  const share = capacity.used_bytes / capacity.total_bytes;
  // The thresholds of the capacity alerts.
  const tone = share >= 0.98 ? "critical" : share >= 0.92 ? "warning" : "";
  const detail = `${bytes(capacity.used_bytes)} of ${bytes(capacity.total_bytes)}`;
  const reserved = capacity.reserved_bytes > 0 ? `, with ${bytes(capacity.reserved_bytes)} reserved` : "";
  return tile("Hot tier", `${percent(share)} used`, detail + reserved, tone, bar(detail, [tone || "hot", share]));
}

/** @param {Status} status */
function warmTiles({ warm_capacity: capacity }) {
  if (!capacity) return [];
  const share = capacity.used_bytes / capacity.total_bytes;
  const detail = `${bytes(capacity.used_bytes)} of ${bytes(capacity.total_bytes)}`;
  return [tile("Warm tier", `${percent(share)} used`, detail, "", bar(detail, ["idle", share]))];
}

/**
 * Each rack is judged alone, so those that may fail may not fail together.
 * @param {Status["racks"]} racks
 */
function rackMargin(racks) {
  const unsafe = racks.filter((rack) => !rack.may_fail).map((rack) => rack.name);
  if (racks.length === 0) return "";
  if (unsafe.length === racks.length) return "; no rack may fail";
  return `; any 1 of ${racks.length} racks may fail${unsafe.length > 0 ? `, except ${unsafe.join(", ")}` : ""}`;
}

/** @param {Status} status */
function protectionTile({ redundancy, geometry, racks }) {
  const title = "Redundancy";
  if (!redundancy) return tile(title, UNKNOWN, "not reported");
  const { whole, rebuild, unreadable_groups: unreadable, degraded_stripes: degraded } = redundancy;
  if (unreadable > 0) return tile(title, "Offline", `${plural(unreadable, "group")} unreadable`, "critical");
  if (rebuild) {
    const share = rebuild.done_bytes / rebuild.total_bytes;
    const left = rebuild.eta_s === null ? "" : `, ${duration(rebuild.eta_s)} left`;
    const detail = rebuild.stalled ?? byteRate(rebuild.bytes_per_sec) + left;
    return tile(title, `${percent(share)} rebuilt`, detail, "warning", bar(detail, ["warning", share]));
  }
  if (whole) return tile(title, "Full", `erasure code ${geometry}${rackMargin(racks)}`);
  return tile(title, "Reduced", degraded > 0 ? plural(degraded, "degraded stripe") : "see the alerts", "warning");
}

/**
 * A tile for each kind of background work that is running or paused.
 * @param {Status} status
 */
function backgroundTiles({ background }) {
  const kinds = [
    { name: "balance", title: "Balancing", progress: background.balance },
    { name: "rewrite", title: "Rewrite", progress: background.rewrite?.progress },
    { name: "compaction", title: "Pack compaction", progress: background.compaction },
    { name: "scrub", title: "Scrub", progress: background.scrub },
  ];
  return kinds.flatMap(({ name, title, progress }) => {
    const paused = background.paused.includes(name);
    if (!progress) return paused ? [tile(title, "Paused", "nothing is due")] : [];
    const pace = progress.eta_s === null ? "waiting" : `${byteRate(progress.bytes_per_sec)}, ${duration(progress.eta_s)} left`;
    return [tile(title, `${bytes(progress.left_bytes)} left`, paused ? "paused" : pace)];
  });
}

/**
 * @param {Status} status
 * @param {RatePoint | undefined} latest
 */
export function showSummary(status, latest) {
  const { hosts, drives } = status;
  const up = hosts.filter((host) => host.up).length;
  const healthy = drives.filter((drive) => drive.state === "up").length;
  const load = latest && latest.time_ms >= status.time_ms ? latest : undefined;
  const read = load?.throughput.read_bytes_per_sec;
  const write = load?.throughput.write_bytes_per_sec;
  const ops = (/** @type {number | undefined} */ rate) => (rate === undefined ? "no sample" : `${count(rate)} IOPS`);
  update(
    find("#summary"),
    tile(
      "Hosts",
      hosts.length > 0 ? `${up} of ${hosts.length} ${status.error ? "reply" : "up"}` : UNKNOWN,
      status.error ? "drives unknown" : `${healthy} of ${plural(drives.length, "drive")} healthy`,
      up < hosts.length ? "critical" : "",
    ),
    protectionTile(status),
    capacityTile(status.capacity),
    ...warmTiles(status),
    tile("Read", read === undefined ? UNKNOWN : byteRate(read), ops(load?.ops.read_per_sec), "read"),
    tile("Write", write === undefined ? UNKNOWN : byteRate(write), ops(load?.ops.write_per_sec), "write"),
    tile("Metadata", load ? `${count(load.ops.meta_per_sec)} ops/s` : UNKNOWN, sessions(status)),
    ...backgroundTiles(status),
  );
}

/** @param {Capacity | null} capacity */
function forecast(capacity) {
  const trend = capacity?.trend;
  if (!trend) return "";
  if (trend.full_in_s !== null && trend.full_in_s < 365 * 86400) return `full in ${duration(trend.full_in_s)} at this rate`;
  return trend.bytes_per_sec < 0 ? "shrinking" : "steady";
}

/**
 * @param {Status} status
 * @param {History} history
 * @param {number} rangeMs How far back the charts of rates reach.
 */
export function showCharts(status, history, rangeMs) {
  const to = Math.max(status.time_ms, history.rates.at(-1)?.time_ms ?? 0, history.capacity.at(-1)?.time_ms ?? 0);
  const points = history.rates.filter((point) => point.time_ms >= to - rangeMs);
  // A history that is shorter than the range is stretched over the whole width.
  const from = (/** @type {number[]} */ times) => Math.min(times[0] ?? to, to - 60_000);
  /** @param {...[string, string, (point: RatePoint) => number | undefined]} lines */
  const plot = (...lines) => {
    const times = points.map((point) => point.time_ms);
    const series = lines.map(([name, tone, pick]) => ({ name, tone, values: points.map((point) => pick(point) ?? null) }));
    return { times, series, from: from(times), to, now: status.time_ms };
  };
  throughputChart.show(
    plot(
      ["Read", "read", (point) => point.throughput.read_bytes_per_sec],
      ["Write", "write", (point) => point.throughput.write_bytes_per_sec],
    ),
  );
  iopsChart.show(
    plot(
      ["Read", "read", (point) => point.ops.read_per_sec],
      ["Write", "write", (point) => point.ops.write_per_sec],
      ["Metadata", "ok", (point) => point.ops.meta_per_sec],
    ),
  );
  latencyChart.show(
    plot(
      ["Read", "read", (point) => point.latency.read?.p99_us],
      ["Write", "write", (point) => point.latency.write?.p99_us],
      ["Metadata", "ok", (point) => point.latency.meta?.p99_us],
    ),
  );

  const samples = history.capacity.filter((point) => point.time_ms < status.time_ms);
  if (status.capacity) samples.push({ time_ms: status.time_ms, ...status.capacity });
  const times = samples.map((point) => point.time_ms);
  const series = [
    { name: "Size", tone: "idle", values: samples.map((point) => point.total_bytes) },
    { name: "Used", tone: "hot", values: samples.map((point) => point.used_bytes) },
  ];
  capacityChart.show({ times, series, from: from(times), to, now: status.time_ms });
  update(find("#capacity h2 small"), forecast(status.capacity));
}
