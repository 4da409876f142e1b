// Settings and counts of discarded messages, under the names that the CLI and the SDK use.
import { count } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Card, Empty, Facts } from "./basics.js";

const UNITS_MS = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000, ms: 1 };
const UNITS_BYTES = { GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10, B: 1 };

/** Use the largest unit that needs no rounding. */
function inUnits(value, units) {
  const [unit, factor] = Object.entries(units).find(([, each]) => value % each === 0) ?? ["", 1];
  return value ? `${value / factor}${unit}` : "0";
}

function show(name, value) {
  if (value === null) return "none";
  if (typeof value === "number" && name.endsWith("_ms")) return inUnits(value, UNITS_MS);
  if (typeof value === "number" && name.endsWith("_bytes")) return inUnits(value, UNITS_BYTES);
  return typeof value === "string" && value ? value : JSON.stringify(value);
}

export function Settings({ title = "Settings", values }) {
  const items = Object.entries(values ?? {}).map(([name, value]) => [name, html`<code>${show(name, value)}</code>`]);
  return (
    values &&
    html`
      <${Card} title=${title}>
        ${
          items.length
            ? html`<${Facts} items=${items} />`
            : html`<${Empty}>None.<//>`
        }
      <//>
    `
  );
}

export function Discarded({ counts }) {
  const items = Object.entries(counts ?? {}).filter(([, number]) => number > 0);
  if (!items.length) return null;
  return html`
    <${Card} title="Discarded messages">
      <${Facts} items=${items.map(([why, number]) => [why, count(number)])} />
    <//>
  `;
}
