// The client connections of all protocols on all nodes.
import { Link } from "../components/basics.js";
import { CLIENT_COLUMNS } from "../components/clients.js";
import { SchemaDialog } from "../components/form.js";
import { ListPage } from "../components/list.js";
import { numberColumn } from "../components/table.js";
import { act } from "../lib/api.js";
import { duration, size, text, time } from "../lib/format.js";
import { html } from "../lib/preact.js";

const SOURCES_MAX = 5;

/** A consumer's names include their namespace, so its link leaves the chosen one. */
function sourceLink({ source, subscription }) {
  const path = subscription ? ["topics", source, "subscriptions", subscription] : ["queues", source];
  const query = { namespace: "", tab: "consumers", kind: subscription && "shared" };
  return html`<div><${Link} to=${path} query=${query}>${source}${subscription && ` / ${subscription}`}<//></div>`;
}

function sources({ consumers }) {
  const distinct = [...new Map(consumers.map((each) => [`${each.source} ${each.subscription}`, each])).values()];
  if (!distinct.length) return text(null);
  const more = distinct.length - SOURCES_MAX;
  return [...distinct.slice(0, SOURCES_MAX).map(sourceLink), more > 0 && `and ${more} more`];
}

const connected = ({ connected_ms }) =>
  html`<span title=${time(connected_ms)}>${duration(Date.now() - connected_ms)} ago</span>`;

const COLUMNS = [
  ...CLIENT_COLUMNS,
  { title: "Namespace", sort: "namespace", cell: (row) => text(row.namespace) },
  { title: "Consumes from", cell: sources },
  { title: "Connected", sort: "connected_ms", cell: connected },
  numberColumn("Received", "bytes_received", size),
];

function Close({ path, target: { node, protocol, id, connected_ms, address }, onDone, onClose }) {
  const send = (body) => act([...path, "close"], body).then(() => onDone(`Closed the connection from ${address}.`));
  return html`
    <${SchemaDialog}
      title="Close the connection from ${address}?"
      verb="Close connection"
      destructive
      type="CloseConnection"
      fixed=${{ node, protocol, id, connected_ms }}
      action=${send}
      onClose=${onClose}
    >
      <p>Messages that its consumers hold are requeued. Most clients reconnect by themselves.</p>
    <//>
  `;
}

const ROW_ACTIONS = [{ name: "Close", Form: Close, destructive: true }];

export const Connections = () => html`
  <${ListPage}
    name="connections"
    title="Connections"
    columns=${COLUMNS}
    identity=${["node", "protocol", "id", "connected_ms"]}
    rowActions=${ROW_ACTIONS}
    empty="No clients are connected."
  />
`;
