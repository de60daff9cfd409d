// Formats numbers, sizes and times.

export const UNKNOWN = "–";
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];

/**
 * About three significant digits, without trailing zeros.
 * @param {number} value
 */
function digits(value) {
  return String(Number(value.toFixed(value >= 100 ? 0 : value >= 10 ? 1 : 2)));
}

/**
 * @param {number} value
 * @param {number} base
 * @param {string[]} units
 */
function scaled(value, base, units) {
  let index = 0;
  for (; value >= base && index < units.length - 1; index++) value /= base;
  return `${digits(value)} ${units[index]}`.trim();
}

/** @param {number} value */
export const bytes = (value) => scaled(Math.round(value), 1024, BYTE_UNITS);

/** @param {number} value */
export const byteRate = (value) => `${bytes(value)}/s`;

/** @param {number} value */
export const count = (value) => scaled(value, 1000, ["", "k", "M", "G"]).replace(" ", "");

/** @param {number} value */
export const countRate = (value) => `${count(value)}/s`;

/** @param {number} value In microseconds. */
export const latency = (value) => scaled(value, 1000, ["µs", "ms", "s"]);

/** @param {number} share From 0 to 1. It is rounded down, so 100% means complete. */
export const percent = (share) => `${Math.floor(100 * Math.min(1, share || 0))}%`;

/**
 * @param {number} number
 * @param {string} noun
 */
export const plural = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 90) return `${Math.max(0, Math.round(seconds))} s`;
  if (seconds < 90 * 60) return `${Math.round(seconds / 60)} min`;
  if (seconds < 48 * 3600) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
}

/**
 * The local time of day.
 * @param {number} ms Since the Unix epoch.
 * @param {boolean} [withSeconds]
 */
export const clock = (ms, withSeconds = true) => new Date(ms).toTimeString().slice(0, withSeconds ? 8 : 5);

/** @param {number} ms Since the Unix epoch. */
export const day = (ms) => new Date(ms).toLocaleDateString("en", { month: "short", day: "numeric" });

/**
 * The time of day, with the date unless it is today.
 * @param {number} ms Since the Unix epoch.
 */
export function moment(ms) {
  return new Date(ms).toDateString() === new Date().toDateString() ? clock(ms) : `${day(ms)} ${clock(ms, false)}`;
}
