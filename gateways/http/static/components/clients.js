// How a client connection is shown wherever it consumes or holds a message.
import { protocol, text } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Badge, Link } from "./basics.js";

const textColumn = (title, field) => ({ title, sort: field, cell: (row) => text(row[field]) });

// The connection may belong to another namespace than the selected one.
const Address = ({ of: { address } }) =>
  html`<${Link} to=${["connections"]} query=${{ q: address, namespace: "" }}>${address}<//>`;

export const CLIENT_COLUMNS = [
  { title: "Protocol", sort: "protocol", cell: (row) => html`<${Badge}>${protocol(row.protocol)}<//>` },
  { ...textColumn("Client", "client_name"), style: "wrap", cell: (row) => clientName(row.client_name) },
  { title: "Address", sort: "address", cell: (row) => html`<${Address} of=${row} />` },
  textColumn("User", "user"),
  textColumn("Node", "node"),
];

/** The holder of a lease: `consumer` is its id, and `connection` is null if the API found none. */
export function Holder({ of: { consumer, connection } }) {
  if (consumer.startsWith("pull.counted:")) return html`<span title=${consumer}>An SQS receive request</span>`;
  if (!connection && consumer.startsWith("share.")) return html`<span title=${consumer}>A Kafka share consumer</span>`;
  if (!connection) return html`${consumer} <span class="muted">(no connection found)</span>`;
  const { client_name: name, user, node } = connection;
  const details = [protocol(connection.protocol), user && `user ${user}`, `node ${node}`, `consumer ${consumer}`];
  return html`
    ${name && `${name} at `}<${Address} of=${connection} />${" "}
    <span class="muted">(${details.filter(Boolean).join(", ")})</span>
  `;
}

/** An AWS SDK sends its whole User-Agent. */
function clientName(name) {
  return name?.length > 40 ? html`<span title=${name}>${name.slice(0, 40)}…</span>` : text(name);
}
