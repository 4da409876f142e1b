// Settings and counts of discarded messages, under the names that the CLI and the SDK use.
import { count } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { formatQuantity } from "../lib/units.js";
import { Card, Empty, Facts } from "./basics.js";

export function showSetting(name, value) {
  if (value === null) return "none";
  if (typeof value === "number" && name.endsWith("_ms")) return formatQuantity(value, "milliseconds");
  if (typeof value === "number" && name.endsWith("_bytes")) return formatQuantity(value, "bytes");
  return typeof value === "string" && value ? value : JSON.stringify(value);
}

/** `sources` names the policy behind each setting that one determines. */
export function Settings({ title = "Settings", values, sources }) {
  const source = (name) => sources?.[name] && html` <span class="muted">from ${sources[name]}</span>`;
  const items = Object.entries(values ?? {}).map(([name, value]) => [
    name,
    html`<code>${showSetting(name, value)}</code>${source(name)}`,
  ]);
  return (
    values &&
    html`
      <${Card} title=${title}> ${items.length ? html`<${Facts} items=${items} />` : html`<${Empty}>None.<//>`} <//>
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
