// The connections that consume from a queue or shared subscription.
import { Card } from "../components/basics.js";
import { CLIENT_COLUMNS } from "../components/clients.js";
import { Loaded } from "../components/failure.js";
import { Table } from "../components/table.js";
import { apiUrl } from "../lib/api.js";
import { count, time } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";

const COLUMNS = [
  ...CLIENT_COLUMNS,
  { title: "Prefetch", number: true, cell: (row) => (row.prefetch === null ? "polls" : count(row.prefetch)) },
  { title: "Connected", cell: (row) => time(row.connected_ms) },
];

export function Consumers({ source }) {
  const resource = useResource(apiUrl([...source, "consumers"]));
  return html`
    <${Card} title="Consumers">
      <${Loaded} resource=${resource}>
        ${({ items, total, complete }) => html`
          <${Table} columns=${COLUMNS} rows=${items} complete=${complete} empty="No consumers found." />
          <footer>
            ${total > items.length && `The first ${items.length} of ${count(total)}. `}
            SQS clients are not listed. Only administrators see the consumers of other users.
          </footer>
        `}
      <//>
    <//>
  `;
}
