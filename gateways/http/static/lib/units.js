// Durations and sizes as they are typed, such as 30s and 10MiB. A unit is named as in a schema's `x-unit`.
const TIMES = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000, ms: 1 };
const SIZES = { TiB: 2 ** 40, GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10, B: 1 };
const DECIMAL_SIZES = { TB: 1e12, GB: 1e9, MB: 1e6, kB: 1e3, KB: 1e3 };

const suffixesOf = (unit = "") => (unit === "milliseconds" ? TIMES : unit.startsWith("bytes") ? SIZES : {});

export const unitExample = (unit) => (suffixesOf(unit).s ? "30s" : suffixesOf(unit).B ? "10MiB" : "");

/** Use the largest suffix that needs no rounding. */
export function formatQuantity(value, unit) {
  if (typeof value !== "number" || !value) return String(value);
  const [suffix, factor] = Object.entries(suffixesOf(unit)).find(([, each]) => value % each === 0) ?? ["", 1];
  return `${value / factor}${suffix}`;
}

/** Return a whole number for a request body, or undefined if the text is not one. */
export function parseQuantity(text, unit) {
  if (/^-?[1-9]\d{15,}$/.test(text) && JSON.rawJSON) return JSON.rawJSON(text); // A Number would round it.
  const [, digits, suffix] = text.match(/^(-?\d+(?:\.\d+)?) ?([a-zA-Z]*)$/) ?? [];
  const suffixes = suffixesOf(unit);
  const value = digits * (suffix ? { ...suffixes, ...(suffixes.B && DECIMAL_SIZES) }[suffix] : 1);
  return Number.isInteger(value) || (suffix && value >= 1) ? Math.round(value) : undefined;
}
