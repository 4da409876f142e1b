// The busiest tenants of a fair queue or subscription.
import { text } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Card } from "./basics.js";
import { numberColumn, Table } from "./table.js";

function name({ tenant }) {
  if (tenant) return text(tenant);
  return html`<em>${tenant === null ? "Not read yet" : "No tenant"}</em>`;
}

const COLUMNS = [
  { title: "Tenant", style: "wrap", cell: name },
  numberColumn("Ready", "ready"),
  numberColumn("In flight", "leased"),
];

export const Tenants = ({ tenants }) =>
  tenants?.length > 0 && html`<${Card} title="Busiest tenants"><${Table} columns=${COLUMNS} rows=${tenants} /><//>`;
