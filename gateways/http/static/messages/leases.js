// The consumers that hold unacknowledged messages.
import { Card } from "../components/basics.js";
import { Loaded } from "../components/failure.js";
import { numberColumn, Table } from "../components/table.js";
import { apiUrl } from "../lib/api.js";
import { duration } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";

const COLUMNS = [
  { title: "Consumer", cell: (row) => row.consumer },
  { title: "Partition", cell: (row) => row.partition },
  { title: "Offsets", cell: ({ first, last }) => (first === last ? first : `${first}–${last}`) },
  numberColumn("Deliveries", "deliveries"),
  numberColumn("Held for", "idle_ms", duration),
];

export function Leases({ source }) {
  const resource = useResource(apiUrl([...source, "pending"]));
  return html`
    <${Card} title="In flight">
      <${Loaded} resource=${resource}>
        ${({ ranges, after }) => html`
          <${Table} columns=${COLUMNS} rows=${ranges} empty="No consumer holds a message." />
          ${after && html`<footer>Only the first ${ranges.length} ranges are shown.</footer>`}
        `}
      <//>
    <//>
  `;
}
