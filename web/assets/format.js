// Human-readable formatting of numbers, times and bytes.

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });

/** @param {number} value */
export const count = (value) => compact.format(value < 10 ? value : Math.round(value));

/** @param {number} value */
export const exact = (value) => value.toLocaleString("en");

/** @param {number} value */
export const percent = (value) => `${Number((value * 100).toFixed(1))} %`;

/** @param {number} us */
export function duration(us) {
  if (us < 999.5) return `${Math.round(us)} µs`;
  if (us < 999_500) return `${Number((us / 1000).toFixed(us < 1e4 ? 1 : 0))} ms`;
  return `${Number((us / 1e6).toFixed(1))} s`;
}

/**
 * Formats a long duration in its largest unit.
 * @param {number} seconds
 */
export function period(seconds) {
  const [days, hours, minutes] = [86400, 3600, 60].map((unit) => Math.floor(seconds / unit));
  if (days > 1 || seconds === 86400) return `${days} d`;
  if (hours > 1 || seconds === 3600) return `${hours} h`;
  return minutes > 0 ? `${minutes} min` : `${Math.max(0, Math.floor(seconds))} s`;
}

/** @param {number} value */
export function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (value >= 1024 && unit < units.length - 1) [value, unit] = [value / 1024, unit + 1];
  return `${Number(value.toFixed(value < 10 && unit > 0 ? 1 : 0))} ${units[unit]}`;
}

/** @param {number} ms */
export const clock = (ms) => new Date(ms).toLocaleTimeString("en", { hourCycle: "h23" });

/**
 * Escapes characters that are invisible or reorder the surrounding text.
 * @param {string} text
 */
export const visible = (text) =>
  text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (char) => {
    const code = char.codePointAt(0) ?? 0;
    return code < 0x80 ? `\\x${hex(code)}` : `\\u{${code.toString(16)}}`;
  });

/** @param {number} byte */
export const hex = (byte) => byte.toString(16).padStart(2, "0");
