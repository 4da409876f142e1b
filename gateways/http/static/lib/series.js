// Rates and chart history. The API reports cumulative counts, and the browser keeps the samples.
import { useRef } from "./preact.js";

const HISTORY_MS = 10 * 60_000;
const SERIES_MAX = 50;
const history = new Map();

/** Messages per second between two samples. Unknown if either lacks the count. */
function rates(before, after) {
  if (!before) return {};
  const seconds = (after.time_ms - before.time_ms) / 1000;
  const rate = (field) =>
    before[field] == null || after[field] == null ? null : Math.max(0, after[field] - before[field]) / seconds;
  return { publish_rate: rate("published"), consume_rate: rate("consumed") };
}

/** Add a sample to the series `key`, and return its points. The array is new only if a point was added. */
export function record(key, sample) {
  let points = history.get(key) ?? [];
  const last = points.at(-1);
  if (!last || sample.time_ms > last.time_ms) {
    const isFigure = ([, value]) => value === null || typeof value === "number";
    const figures = Object.fromEntries(Object.entries(sample).filter(isFigure));
    points = points.filter((point) => point.time_ms > sample.time_ms - HISTORY_MS);
    points.push({ ...figures, ...rates(last, sample) });
  }
  history.delete(key); // A Map keeps insertion order, so the least recently used series comes first.
  history.set(key, points);
  if (history.size > SERIES_MAX) history.delete(history.keys().next().value);
  return points;
}

/** The rows of a page of a list, with their rates since the previous refresh. */
export function useRowRates(page) {
  const seen = useRef(new Map());
  const identity = (row) => JSON.stringify([row.topic, row.kind, row.name]);
  const rows = (page?.items ?? []).map((item) => {
    const row = { ...item, time_ms: page.time_ms };
    const before = seen.current.get(identity(row));
    if (before?.time_ms !== row.time_ms) return { ...row, ...rates(before, row) };
    return { ...before, ...row };
  });
  seen.current = new Map(rows.map((row) => [identity(row), row]));
  return rows;
}
