// The client connections of all protocols on all nodes.
import { Badge } from "../components/basics.js";
import { ListPage } from "../components/list.js";
import { numberColumn } from "../components/table.js";
import { protocol, size, text, time } from "../lib/format.js";
import { html } from "../lib/preact.js";

const textColumn = (title, field) => ({ title, sort: field, cell: (row) => text(row[field]) });

const COLUMNS = [
  { title: "Protocol", sort: "protocol", cell: (row) => html`<${Badge}>${protocol(row.protocol)}<//>` },
  textColumn("Client", "client_name"),
  textColumn("Address", "address"),
  textColumn("User", "user"),
  textColumn("Namespace", "namespace"),
  textColumn("Node", "node"),
  { title: "Connected", sort: "connected_ms", cell: (row) => time(row.connected_ms) },
  numberColumn("Received", "bytes_received", size),
];

export const Connections = () => html`
  <${ListPage} name="connections" title="Connections" columns=${COLUMNS} empty="No clients are connected." />
`;
