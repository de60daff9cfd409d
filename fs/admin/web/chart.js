// A time series chart in SVG, with axes, a legend of the latest values, and the values under the pointer.

import { element, empty, find } from "./dom.js";
import { UNKNOWN, clock, day, moment } from "./format.js";

/**
 * @typedef {object} Series
 * @property {string} name
 * @property {string} tone
 * @property {(number | null)[]} values One for each time; null where nothing was measured.
 *
 * @typedef {object} Plot
 * @property {number[]} times Ascending, in ms since the Unix epoch.
 * @property {Series[]} series
 * @property {number} from
 * @property {number} to
 * @property {number} now The time of the latest snapshot. An older sample is not the current value.
 */

const TIME_STEPS = [10, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21600, 43200, 86400, 172800, 604800];
const DAY_MS = 86_400_000;
/** A line is broken where two samples are this many times further apart than is usual. */
const GAP_FACTOR = 5;

/**
 * @param {string} tag
 * @param {Record<string, string | number>} attributes
 * @param {string} [text]
 */
function shape(tag, attributes, text = "") {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, String(value));
  made.textContent = text;
  return made;
}

/**
 * Returns round values from 0 to at least `highest`.
 * @param {number} highest Above 0.
 * @param {number} base 1024 for bytes, otherwise 1000.
 */
function valueTicks(highest, base) {
  const least = highest / 4;
  const unit = base ** Math.max(0, Math.floor(Math.log(least) / Math.log(base)));
  const steps = base === 1024 ? [1, 2, 4, 8, 16, 32, 64, 128, 256, 512] : [1, 2, 5, 10, 20, 50, 100, 200, 500];
  const step = unit * (steps.find((factor) => factor * unit >= least) ?? base);
  return Array.from({ length: Math.ceil(highest / step) + 1 }, (_, index) => index * step);
}

/**
 * Returns at most `most` round local times, each with its label.
 * @param {Plot} plot
 * @param {number} most
 * @returns {[number, string][]}
 */
function timeTicks({ from, to }, most) {
  const step = 1000 * (TIME_STEPS.find((seconds) => (to - from) / (1000 * seconds) <= most) ?? 30 * 86400);
  const zone = new Date(to).getTimezoneOffset() * 60_000;
  /** @type {[number, string][]} */
  const ticks = [];
  for (let time = Math.ceil((from - zone) / step) * step + zone; time <= to; time += step) {
    ticks.push([time, step >= DAY_MS ? day(time) : clock(time, step < 60_000)]);
  }
  return ticks;
}

/**
 * Splits a series into runs of consecutive samples, so that no line crosses a time without data.
 * @param {number[]} times
 * @param {(number | null)[]} values
 */
function runs(times, values) {
  const gaps = times.slice(1).map((time, index) => time - times[index]).sort((a, b) => a - b);
  const longest = GAP_FACTOR * (gaps[gaps.length >> 1] ?? 0);
  /** @type {[number, number][][]} */
  const found = [];
  values.forEach((value, index) => {
    if (value === null) return;
    if (index === 0 || values[index - 1] === null || times[index] - times[index - 1] > longest) found.push([]);
    found[found.length - 1].push([times[index], value]);
  });
  return found;
}

export class Chart {
  /** @type {Plot | null} */
  #plot = null;
  /** The pointer's distance from the left edge, while it is over the chart. @type {number | null} */
  #pointer = null;
  #area;
  #legend;
  #format;
  #base;
  #least;

  /**
   * @param {string} id The panel.
   * @param {(value: number) => string} format Writes a value with its unit.
   * @param {number} base 1024 for bytes, otherwise 1000.
   * @param {number} least The value axis reaches at least this far, so that noise does not look like load.
   */
  constructor(id, format, base, least) {
    this.#area = find(`#${id} .plot`);
    this.#legend = find(`#${id} .legend`);
    this.#format = format;
    this.#base = base;
    this.#least = least;
    new ResizeObserver(() => this.#draw()).observe(this.#area);
    this.#area.addEventListener("pointermove", (event) => {
      this.#pointer = event.clientX - this.#area.getBoundingClientRect().left;
      this.#draw();
    });
    this.#area.addEventListener("pointerleave", () => {
      this.#pointer = null;
      this.#draw();
    });
  }

  /** @param {Plot | null} plot */
  show(plot) {
    this.#plot = plot;
    this.#draw();
  }

  #draw() {
    const plot = this.#plot;
    const { clientWidth: width, clientHeight: height } = this.#area;
    if (!plot || plot.times.length === 0) {
      this.#legend.replaceChildren();
      this.#area.replaceChildren(empty("No samples yet"));
      return;
    }
    const { times, series, from, to, now } = plot;
    const rem = parseFloat(getComputedStyle(document.documentElement).fontSize);
    const [left, right, top, bottom] = [4.9 * rem, width - 0.4 * rem, 0.6 * rem, height - 1.4 * rem];
    if (right <= left) return;
    const highest = series.flatMap((one) => one.values).reduce((/** @type {number} */ a, b) => Math.max(a, b ?? 0), 0);
    const ticks = valueTicks(Math.max(highest, this.#least), this.#base);
    const x = (/** @type {number} */ time) => left + ((right - left) * (time - from)) / (to - from);
    const y = (/** @type {number} */ value) => bottom - ((bottom - top) * value) / ticks[ticks.length - 1];

    const svg = shape("svg", { role: "img", "aria-label": `${series.map((one) => one.name).join(" and ")} over time` });
    for (const value of ticks) {
      svg.append(
        shape("line", { class: "grid", x1: left, x2: right, y1: y(value), y2: y(value) }),
        shape("text", { x: left - 0.5 * rem, y: y(value) + 0.27 * rem, "text-anchor": "end" }, this.#format(value)),
      );
    }
    for (const [time, label] of timeTicks(plot, Math.max(2, (right - left) / (4.5 * rem)))) {
      if (x(time) > width - 0.25 * rem * label.length) continue;
      svg.append(
        shape("line", { class: "grid", x1: x(time), x2: x(time), y1: bottom, y2: bottom + 0.3 * rem }),
        shape("text", { x: x(time), y: height - 0.2 * rem, "text-anchor": "middle" }, label),
      );
    }
    for (const { tone, values } of series) {
      for (const run of runs(times, values)) {
        const path = `M${run.map(([time, value]) => `${x(time).toFixed(1)},${y(value).toFixed(1)}`).join("L")}`;
        svg.append(
          shape("path", { class: `area ${tone}`, d: `${path}V${bottom}H${x(run[0][0])}Z` }),
          // The empty last segment makes a single sample visible as a dot.
          shape("path", { class: `line ${tone}`, d: `${path}h0` }),
        );
      }
    }

    let shown = times.length - 1;
    const pointer = this.#pointer;
    if (pointer !== null) {
      const distance = (/** @type {number} */ index) => Math.abs(x(times[index]) - pointer);
      shown = times.reduce((best, _, index) => (distance(index) < distance(best) ? index : best), 0);
      svg.append(shape("line", { class: "cursor", x1: x(times[shown]), x2: x(times[shown]), y1: top, y2: bottom }));
    }
    this.#area.replaceChildren(svg);
    const entries = series.map(({ name, tone, values }) => {
      const value = pointer === null && times[shown] < now ? null : values[shown];
      return element("span", `dot ${tone}`, name, element("b", "", value === null ? UNKNOWN : this.#format(value)));
    });
    this.#legend.replaceChildren(...entries, pointer === null ? "" : moment(times[shown]));
  }
}
