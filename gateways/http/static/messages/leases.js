// The consumers that hold unacknowledged messages.
import { Card } from "../components/basics.js";
import { Holder } from "../components/clients.js";
import { Loaded } from "../components/failure.js";
import { LeftOut } from "../components/partitions.js";
import { numberColumn, Table } from "../components/table.js";
import { apiUrl } from "../lib/api.js";
import { duration, time } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { currentRoute, href } from "../lib/router.js";

function offsets({ partition, first, last }) {
  const { path, query } = currentRoute();
  const target = href(path, { kind: query.kind, tab: "messages", partition, offset: first, state: "leased" });
  return html`<a href=${target}>${first === last ? first : `${first}–${last}`}</a>`;
}

const COLUMNS = [
  { title: "Held by", style: "wrap", cell: (row) => html`<${Holder} of=${row} />` },
  { title: "Partition", cell: (row) => row.partition },
  { title: "Offsets", cell: offsets },
  numberColumn("Deliveries", "deliveries"),
  numberColumn("Held for", "idle_ms", duration),
  { title: "Until", cell: (row) => (row.deadline_ms ? time(row.deadline_ms) : "acknowledged") },
];

export function Leases({ source }) {
  const resource = useResource(apiUrl([...source, "pending"]));
  return html`
    <${Card} title="In flight">
      <${Loaded} resource=${resource}>
        ${({ ranges, after, unavailable }) => html`
          <${Table} columns=${COLUMNS} rows=${ranges} empty="No consumer holds a message." />
          ${after && html`<footer>Only the first ${ranges.length} ranges are shown.</footer>`}
          <${LeftOut} partitions=${unavailable} />
        `}
      <//>
    <//>
  `;
}
