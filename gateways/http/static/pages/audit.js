// Recent administrative requests and refusals, on all nodes.
import { Badge } from "../components/basics.js";
import { ListPage } from "../components/list.js";
import { text, time } from "../lib/format.js";
import { html } from "../lib/preact.js";

const column = (title, field, style) => ({ title, style, sort: field, cell: (row) => text(row[field]) });
const action = (row) => {
  const outcome = row.refused ? "refused" : row.outcome;
  return html`${row.action} ${outcome && outcome !== "done" && html`<${Badge} tone="bad">${outcome}<//>`}`;
};

const COLUMNS = [
  { title: "Time", sort: "time_ms", cell: (row) => time(row.time_ms) },
  { ...column("User", "user", "wrap"), below: column("Token of", "subject") },
  { ...column("From", "source"), below: column("Protocol", "protocol") },
  { title: "Action", style: "wrap", sort: "action", cell: action },
  column("Target", "target", "wrap"),
  column("Details", "details", "wrap"),
];

export const Audit = () => html`
  <${ListPage} name="audit" title="Audit log" columns=${COLUMNS} empty="Nothing was changed since the nodes started." />
  <p class="muted">These are the latest requests since each node started. The nodes' logs have all of them.</p>
`;
