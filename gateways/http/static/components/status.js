// The state of a queue, topic or subscription, and why it is stuck.
import { label } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Badge, Notice } from "./basics.js";

const TONES = {
  no_quorum: "bad",
  no_leader: "bad",
  disk_full: "bad",
  delayed: "neutral",
  rate_limited: "neutral",
};
const toneOf = (reason) => TONES[reason.code] ?? "warning";

export function Status({ of: { stuck, paused, under_replicated_partitions } }) {
  const badges = stuck.map(
    (reason) => html`<${Badge} tone=${toneOf(reason)} title=${reason.message}>${label(reason.code)}<//>`,
  );
  if (paused && !stuck.some(({ code }) => code === "paused"))
    badges.push(html`<${Badge} tone="warning">Paused<//>`);
  if (under_replicated_partitions)
    badges.push(html`<${Badge} tone="warning">Under-replicated<//>`);
  return badges.length
    ? badges
    : html`<${Badge} tone="good">OK<//>`;
}

/** The broker writes "Cause: explanation", and puts commands between backticks. */
function Reason({ reason }) {
  const [, cause, explanation] = reason.message.match(/^(?:([^:]{1,30}): )?(.*)$/s);
  const parts = `${explanation} ${reason.advice}`.split("`");
  return html`
    <${Notice} tone=${toneOf(reason)} title=${cause ?? label(reason.code)}>
      ${parts.map((part, index) =>
        index % 2
          ? html`<code>${part}</code>`
          : part,
      )}
    <//>
  `;
}

export const StuckReasons = ({ reasons }) =>
  reasons.map(
    (reason) => html`<${Reason} reason=${reason} />`,
  );
