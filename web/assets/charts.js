// A time-series line chart.

/** @import { Sample } from "./update.js" */
import { element, part, patch } from "./dom.js";
import { clock } from "./format.js";

/**
 * @typedef {object} Subject
 * @property {string} title
 * @property {{ name: string, of: (sample: Sample) => number | null }[]} series
 * @property {(value: number) => string} format
 * @property {number} least the minimum upper bound of the y-axis
 * @property {(value: number) => number} [round] rounds the upper bound up
 *
 * @typedef {object} Scene the state shared by all charts
 * @property {Sample[]} samples
 * @property {number[]} marks the times of failovers
 * @property {Sample | undefined} chosen the moment that the user points at
 */

const LEAST_SPAN_MS = 10_000;
// Samples further apart than this leave a gap in the line.
const GAP_MS = 3500;
const [HEIGHT, TOP, BOTTOM, LEFT, RIGHT] = [124, 10, 22, 56, 4];
const TICKS_S = [2, 5, 10, 15, 30, 60, 120, 300];
// The width reserved for a time label.
const LABEL = 62;

/**
 * Rounds up to a round number whose half is also round.
 * @param {number} value
 */
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 1.2, 1.6, 2, 3, 4, 6, 8].find((step) => step * power >= value * 0.999) ?? 10);
}

export class Chart {
  /**
   * @param {string} id
   * @param {Subject} subject
   * @param {(at: number | null) => void} choose called with the time under the pointer
   */
  constructor(id, subject, choose) {
    this.subject = subject;
    /** @type {Scene} */
    this.scene = { samples: [], marks: [], chosen: undefined };
    this.host = part(id);
    this.host.tabIndex = 0;
    this.host.setAttribute("role", "img");
    this.head = element("div");
    this.plot = element("svg", { class: "plot", "aria-hidden": "true" });
    this.host.replaceChildren(this.head, this.plot);
    new ResizeObserver(() => this.draw(this.scene)).observe(this.plot);
    this.host.addEventListener("pointermove", ({ clientX }) => {
      const [{ left, width }, [start, end]] = [this.plot.getBoundingClientRect(), this.span()];
      choose(start + (end - start) * (clientX - left - LEFT) / (width - LEFT - RIGHT));
    });
    this.host.addEventListener("pointerleave", () => choose(null));
    this.host.addEventListener("blur", () => choose(null));
    this.host.addEventListener("keydown", (event) => {
      const way = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      if (!way) return;
      event.preventDefault();
      choose((this.scene.chosen?.at_ms ?? this.span()[1]) + way * (event.shiftKey ? 30_000 : 5000));
    });
  }

  /** The first and the last time on the axis. */
  span() {
    const { samples } = this.scene;
    const end = samples.at(-1)?.at_ms ?? Date.now();
    return [Math.min(samples[0]?.at_ms ?? end, end - LEAST_SPAN_MS), end];
  }

  /**
   * Formats the values of a sample.
   * @param {Sample | undefined} sample
   */
  texts(sample) {
    const { series, format } = this.subject;
    return series.map(({ of }) => (sample ? of(sample) : null)).map((value) => (value === null ? "–" : format(value)));
  }

  /** @param {Scene} scene */
  draw(scene) {
    this.scene = scene;
    const { title, series } = this.subject;
    const texts = this.texts(scene.chosen ?? scene.samples.at(-1));
    const moment = scene.chosen ? clock(scene.chosen.at_ms) : "";
    const values = series.map(({ name }, place) =>
      element("div", { class: place ? "value second" : "value" },
        ...(series.length > 1 ? [element("i")] : []), element("b", {}, texts[place]), element("span", {}, name)));
    patch(this.head,
      element("div", { class: "caption" }, element("span", {}, title), element("span", {}, moment)),
      element("div", { class: "values" }, ...values));
    const told = series.map(({ name }, place) => `${name} ${texts[place]}`.trim()).join(", ");
    this.host.setAttribute("aria-label", `${title}: ${told} ${moment}`.trim());
    if (this.plot.clientWidth) this.plot.replaceChildren(...this.picture(this.plot.clientWidth));
  }

  /** @param {number} width */
  picture(width) {
    const { series, format, least, round = ceiling } = this.subject;
    const { samples, marks, chosen } = this.scene;
    const [start, end] = this.span();
    const top = round(Math.max(least, ...samples.flatMap((sample) => series.map(({ of }) => of(sample) ?? 0))));
    /** @param {number} at */
    const x = (at) => LEFT + (width - LEFT - RIGHT) * (at - start) / (end - start);
    /** @param {number} value */
    const y = (value) => TOP + (HEIGHT - TOP - BOTTOM) * (1 - value / top);
    const parts = [0, top / 2, top].flatMap((value) => [
      element("line", { class: "grid", x1: LEFT, x2: x(end), y1: y(value), y2: y(value) }),
      element("text", { class: "amount", x: LEFT - 7, y: y(value) + 4 }, value ? format(value) : "0"),
    ]);
    const step = 1000 * (TICKS_S.find((seconds) => x(start + seconds * 1000) - LEFT >= LABEL) ?? 300);
    for (let at = Math.ceil(start / step) * step; at <= end; at += step) {
      parts.push(element("line", { class: "grid", x1: x(at), x2: x(at), y1: y(0), y2: y(0) + 4 }));
      const label = step < 60_000 ? clock(at) : clock(at).slice(0, -3);
      // A centered label would be clipped at the right edge.
      if (x(at) + label.length * 3.4 <= width) parts.push(element("text", { class: "time", x: x(at), y: HEIGHT - 4 }, label));
    }
    series.forEach(({ of }, place) => parts.push(...this.lines(of, place, x, y)));
    for (const at of marks.filter((mark) => mark >= start && mark <= end)) {
      parts.push(element("path", { class: "mark", d: `M${x(at)} ${y(0)}V7l-3.5 -6h7l-3.5 6` }));
    }
    if (chosen) parts.push(element("path", { class: "cursor", d: `M${x(chosen.at_ms)} ${y(0)}V${TOP}` }));
    return parts;
  }

  /**
   * Draws a series as line segments split at gaps. The first series is also filled.
   * @param {(sample: Sample) => number | null} of
   * @param {number} place
   * @param {(at: number) => number} x
   * @param {(value: number) => number} y
   */
  lines(of, place, x, y) {
    /** @type {string[][][]} */
    const runs = [];
    let before = -Infinity;
    for (const sample of this.scene.samples) {
      const value = of(sample);
      if (value !== null) {
        if (sample.at_ms - before > GAP_MS) runs.push([]);
        runs[runs.length - 1].push([x(sample.at_ms).toFixed(1), y(value).toFixed(1)]);
      }
      before = value === null ? -Infinity : sample.at_ms;
    }
    return runs.flatMap((run) => {
      const line = `M${run.map((point) => point.join(" ")).join("L")}`;
      const trace = element("path", { class: place ? "trace second" : "trace", d: run.length > 1 ? line : `${line}h.1` });
      if (place) return [trace];
      const area = `${line}V${y(0)}H${run[0][0]}Z`;
      return [element("path", { class: "area", d: area }), trace];
    });
  }
}
