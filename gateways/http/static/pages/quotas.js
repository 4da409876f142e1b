// The quotas of users and namespaces, with their use.
import { FormDialog } from "../components/dialog.js";
import { SchemaDialog } from "../components/form.js";
import { ListPage } from "../components/list.js";
import { act } from "../lib/api.js";
import { count, label, size } from "../lib/format.js";
import { html } from "../lib/preact.js";

// The id of all three actions. If the user may not take them, the API's response has the reason under this id.
const id = "change_quotas";

function holder({ kind, name }) {
  if (name) return `${kind} ${name}`;
  return kind === "user" ? "the default user" : "the default namespace";
}

/** A row's limits, without those that it inherits from the defaults. */
const ownLimits = ({ limits = {}, inherited = [] }) =>
  Object.fromEntries(Object.entries(limits).filter(([quota]) => !inherited.includes(quota)));

function Use({ row: { kind, name, used, inherited }, quota, limit }) {
  const format = quota.includes("bytes") ? size : count;
  // The default user's limits apply to each user separately, so that row has no use of its own to show.
  const isCounted = name || kind !== "user";
  return html`
    <code>${quota}</code>
    ${isCounted ? html`<meter value=${used[quota]} max=${limit} high=${limit * 0.9} optimum="0" />` : html`<span />`}
    <span>
      ${isCounted && `${format(used[quota])} of `}${format(Number(limit))}
      ${inherited.includes(quota) && html`<span class="muted"> (default)</span>`}
    </span>
  `;
}

const COLUMNS = [
  { title: "Kind", sort: "kind", cell: (row) => label(row.kind) },
  { title: "Name", sort: "name", cell: (row) => row.name || html`<span class="muted">(default)</span>` },
  {
    title: "Use and limits",
    cell: (row) => html`
      <div class="meters">
        ${Object.entries(row.limits).map(([quota, limit]) => html`<${Use} row=${row} quota=${quota} limit=${limit} />`)}
      </div>
    `,
    style: "whole",
  },
];

function Save({ path, target, onDone, onClose }) {
  const { kind, name } = target; // Both are undefined for the header's button, so the form asks for them.
  const send = (body) => act(path, body, "PATCH").then(() => onDone(`Saved the quotas of ${holder(body)}.`));
  return html`
    <${SchemaDialog}
      title=${kind ? `Quotas of ${holder(target)}` : "Set quotas"}
      verb="Save"
      type="SetQuotas"
      values=${{ limits: ownLimits(target) }}
      fixed=${kind && { kind, name }}
      onlyChanges
      action=${send}
      onClose=${onClose}
    >
      <p class="muted">
        Rates and connections count per node. Queues, with topics, and stored bytes count per cluster.
      </p>
    <//>
  `;
}

function Clear({ path, target, onDone, onClose }) {
  const { kind, name } = target;
  const quotas = Object.keys(ownLimits(target));
  const limits = Object.fromEntries(quotas.map((quota) => [quota, null])); // A null removes the limit.
  const send = () => act(path, { kind, name, limits }, "PATCH").then(() => onDone("Cleared the quotas."));
  return html`
    <${FormDialog}
      title="Clear the quotas of ${holder(target)}?"
      verb="Clear"
      destructive
      action=${send}
      onClose=${onClose}
    >
      <p>
        ${quotas.length ? `This removes the limits on ${quotas.join(", ")}.` : "It has only the default limits, which stay."}
      </p>
    <//>
  `;
}

export const Quotas = () => html`
  <${ListPage}
    name="quotas"
    title="Quotas"
    columns=${COLUMNS}
    actions=${[{ name: "Set quotas", Form: Save, id }]}
    identity=${["kind", "name"]}
    rowActions=${[
      { name: "Edit", Form: Save, id },
      { name: "Clear", Form: Clear, id, destructive: true },
    ]}
    empty="No quotas apply."
  />
`;
