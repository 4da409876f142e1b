// Shows durations and sizes, such as 30s and 10MiB. The broker parses them. A unit is named as in a schema's `x-unit`.
const TIMES = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000, ms: 1 };
const SIZES = { TiB: 2 ** 40, GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10, B: 1 };

const suffixesOf = (unit = "") => (unit === "milliseconds" ? TIMES : unit.startsWith("bytes") ? SIZES : {});

export const unitExample = (unit) => (suffixesOf(unit).s ? "30s" : suffixesOf(unit).B ? "10MiB" : "");

/** Use the largest suffix that needs no rounding. */
export function formatQuantity(value, unit) {
  if (typeof value !== "number" || !value) return String(value);
  const [suffix, factor] = Object.entries(suffixesOf(unit)).find(([, each]) => value % each === 0) ?? ["", 1];
  return `${value / factor}${suffix}`;
}
