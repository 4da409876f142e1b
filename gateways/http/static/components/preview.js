// What a change would do to queues and topics, as `--dry-run` shows it.
import { plural } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Notice } from "./basics.js";
import { numberColumn, Table } from "./table.js";

const ROWS_MAX = 50;
const change = ([name, [before, after]]) => html`<div>${`${name}: ${before ?? "none"} → ${after ?? "none"}`}</div>`;
const COLUMNS = [
  { title: "Name", style: "wrap", cell: (row) => row.name },
  numberColumn("Messages", "messages"),
  numberColumn("Removed", "removed"),
  { title: "Changes", style: "wrap", cell: (row) => html`${Object.entries(row.changes).map(change)}${row.note}` },
];

/** Whether messages would be removed, or a queue or topic that holds messages has a note about the change. */
export const isHarmful = ({ removed, queues }) => removed > 0 || queues.some((row) => row.note && row.messages);

export function Preview({ found }) {
  const rows = found.queues.slice(0, ROWS_MAX);
  const affected = found.affected === 1 ? "1 queue or topic" : `${found.affected} queues and topics`;
  return html`
    <${Notice} tone=${isHarmful(found) ? "warning" : undefined}>
      This would affect ${affected} and remove ${plural(found.removed, "stored message")}.
      ${found.at_risk > 0 && ` Up to ${found.at_risk} more can go soon afterwards.`}
      ${found.unavailable > 0 && ` ${found.unavailable} could not be counted.`}
      ${found.affected > rows.length && ` ${found.affected - rows.length} are not listed.`}
    <//>
    ${rows.length > 0 && html`<div class="card list preview"><${Table} columns=${COLUMNS} rows=${rows} /></div>`}
  `;
}
