// The busiest tenants of a fair queue or subscription.
import { text } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Card } from "./basics.js";
import { numberColumn, Table } from "./table.js";

const COLUMNS = [
  { title: "Tenant", style: "wrap", cell: (row) => (row.tenant ? text(row.tenant) : html`<em>No tenant</em>`) },
  numberColumn("Ready", "ready"),
  numberColumn("In flight", "leased"),
];

export const Tenants = ({ tenants }) =>
  tenants?.length > 0 && html`<${Card} title="Busiest tenants"><${Table} columns=${COLUMNS} rows=${tenants} /><//>`;
