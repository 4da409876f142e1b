// The policies and operator policies of a namespace.
import { Badge } from "../components/basics.js";
import { FormDialog } from "../components/dialog.js";
import { SchemaDialog } from "../components/form.js";
import { ListPage } from "../components/list.js";
import { showSetting } from "../components/settings.js";
import { numberColumn } from "../components/table.js";
import { act, apiUrl, request } from "../lib/api.js";
import { label } from "../lib/format.js";
import { html } from "../lib/preact.js";

const COLUMNS = [
  { title: "Name", sort: "name", cell: (row) => html`${row.name} ${row.operator && html`<${Badge}>Operator<//>`}` },
  { title: "Pattern", sort: "pattern", cell: (row) => html`<code>${row.pattern}</code>` },
  { title: "Applies to", sort: "apply_to", cell: (row) => label(row.apply_to) },
  {
    title: "Definition",
    style: "wrap",
    cell: ({ definition }) =>
      Object.entries(definition).map(([key, value]) => html`<div><code>${key}: ${showSetting(key, value)}</code></div>`),
  },
  numberColumn("Priority", "priority", String), // `String` is the formatter, so the number is shown as it is.
];

/** Creates a policy or, if `target` has a name, edits that one. Its name and kind then cannot be changed. */
function Save({ path, target, onDone, onClose }) {
  const { name, operator } = target;
  const send = (body) => act(path, body).then(() => onDone(`Saved the policy ${body.name}.`));
  return html`
    <${SchemaDialog}
      title=${name ? `Edit ${name}` : "Create policy"}
      verb="Save"
      type="SetPolicy"
      values=${target}
      fixed=${name && { name, operator }}
      preview=${(body) => request("POST", apiUrl(["policy-preview"]), body)}
      action=${send}
      onClose=${onClose}
    >
      <p class="muted">
        ${!name && "This replaces a policy of the same name. "}It applies at once, so a lower limit or age can discard
        stored messages.
      </p>
    <//>
  `;
}

function Delete({ path, target: { name, operator, definition }, onDone, onClose }) {
  const send = () =>
    act(apiUrl([...path, name], { operator }), undefined, "DELETE").then(() => onDone(`Deleted the policy ${name}.`));
  const preview = () => request("GET", apiUrl([...path, name, "deletion-preview"], { operator }));
  return html`
    <${FormDialog} title="Delete ${name}?" verb="Delete" destructive preview=${preview} action=${send} onClose=${onClose}>
      <p>
        This removes ${Object.keys(definition).join(", ")} from the queues, topics and exchanges that it applies to.
      </p>
    <//>
  `;
}

// An action's `id` names the permission that it needs. Its button is disabled if the API lists that as denied.
const id = ({ operator }) => (operator ? "change_operator_policy" : "change_policy");

export const Policies = () => html`
  <${ListPage}
    name="policies"
    title="Policies"
    columns=${COLUMNS}
    actions=${[{ name: "Create policy", Form: Save, id }]}
    identity=${["name", "operator"]}
    rowActions=${[
      { name: "Edit", Form: Save, id },
      { name: "Delete", Form: Delete, id, destructive: true },
    ]}
    empty="No policies here. A policy sets limits on all queues whose names match a pattern."
  />
`;
