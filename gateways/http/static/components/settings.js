// Settings and counts of discarded messages, under the names that the CLI and the SDK use.
import { count } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Card, Empty, Facts } from "./basics.js";

const show = (value) => html`<code>${typeof value === "string" && value ? value : JSON.stringify(value)}</code>`;

export function Settings({ title = "Settings", values }) {
  const items = Object.entries(values ?? {}).map(([name, value]) => [name, show(value)]);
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
