// The mirrors, which copy from or to another broker, and the next step for each.
import { count, duration } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Badge, Card, Notice } from "./basics.js";
import { Command } from "./command.js";
import { numberColumn, Table } from "./table.js";

// A mirror that has not reported for this long has stopped. plait/wire/mirror/registry.py has the same value.
const SILENT_MS = 15_000;

const isStopped = (mirror) => mirror.age_ms > SILENT_MS;

function state(mirror) {
  if (isStopped(mirror)) return html`<${Badge} tone="warning">Stopped<//>`;
  if (mirror.problem) return html`<${Badge} tone="warning">Problem<//>`;
  return html`<${Badge} tone="good">Following<//>`;
}

/** Without names, `finish` ends every mirror, so it is offered that way only if this mirror `isOnly`. */
function nextStep(mirror, isOnly) {
  const status = html`<${Command} words=${["mirror", "status"]} />`;
  // The command is not spelled out: without its original --only, it would empty other queues too.
  if (isStopped(mirror))
    return html`Run the same <code>plait mirror ${mirror.direction}</code> command again, with all its options.`;
  if (mirror.problem) return html`Run ${status} to see which names wait or have failed, and remove the cause.`;
  const source = mirror.direction === "from" ? "the other broker" : "Plait";
  const finish = html`<${Command} words=${isOnly ? ["mirror", "finish"] : ["mirror", "finish", "NAME"]} />`;
  const names = !isOnly && html` with the names that ${status} lists for it`;
  const when = mirror.lag > 0 ? "Wait until the lag is small. To switch" : "To switch";
  return html`${when}, stop the clients of ${source}, and run ${finish}${names}.`;
}

const COLUMNS = [
  { title: "Other broker", cell: (row) => row.url },
  { title: "Direction", cell: (row) => (row.direction === "from" ? "Into Plait" : "Out of Plait") },
  { title: "State", cell: state },
  numberColumn("Queues and topics", "names"),
  { title: "Lag", number: true, cell: (row) => count(row.is_lag_known ? row.lag : null) },
  numberColumn("Last report", "age_ms", duration),
];

export function Mirrors({ mirrors }) {
  const next = { title: "Next step", style: "wrap", cell: (row) => nextStep(row, mirrors.length === 1) };
  return html`
    ${mirrors.map(({ url, problem }) => problem && html`<${Notice} tone="warning" title=${url}>${problem}<//>`)}
    <${Card} title="Mirrors"><${Table} columns=${[...COLUMNS, next]} rows=${mirrors} /><//>
  `;
}
