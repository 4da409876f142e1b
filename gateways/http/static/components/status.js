// The state of a queue, topic or subscription, and why it is stuck.
import { label, plural } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Badge, Notice } from "./basics.js";

const TONES = {
  no_quorum: "bad",
  no_leader: "bad",
  disk_full: "bad",
};
const toneOf = (reason) => TONES[reason.code] ?? (reason.severity === "info" ? "neutral" : "warning");

export function Status({ of: row }) {
  const { stuck, paused, under_replicated_partitions, backlog, dead_letters, subscriptions = [] } = row;
  const badges = stuck.map(
    (reason) => html`<${Badge} tone=${toneOf(reason)} title=${reason.message}>${label(reason.code)}<//>`,
  );
  if (paused && !stuck.some(({ code }) => code === "paused"))
    badges.push(html`<${Badge}>Paused<//>`);
  if (under_replicated_partitions)
    badges.push(html`<${Badge} tone="warning">Under-replicated<//>`);
  if (dead_letters) badges.push(html`<${Badge} tone="warning">${plural(dead_letters, "dead letter")} waiting<//>`);
  const stuckBelow = subscriptions.filter((each) => each.stuck.some(({ severity }) => severity === "warning"));
  if (stuckBelow.length)
    badges.push(html`<${Badge} tone="warning">${plural(stuckBelow.length, "subscription")} stuck<//>`);
  if (!badges.length && backlog === null) badges.push(html`<${Badge} tone="warning">Unknown<//>`);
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
