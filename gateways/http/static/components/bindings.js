// The bindings from an exchange, or to a queue or topic, with the actions that add and remove them.
import { useActions } from "../actions/actions.js";
import { act, apiUrl } from "../lib/api.js";
import { count, text } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { currentRoute } from "../lib/router.js";
import { Loss } from "./advice.js";
import { Card, Link } from "./basics.js";
import { FormDialog } from "./dialog.js";
import { Loaded } from "./failure.js";
import { SchemaDialog } from "./form.js";
import { Table } from "./table.js";

const ROWS_MAX = 500;

export const argumentsColumn = {
  title: "Arguments",
  cell: (row) =>
    Object.keys(row.arguments ?? {}).length ? html`<code>${JSON.stringify(row.arguments)}</code>` : text(null),
};
/** The fields that tell bindings apart. `to` is the kind of the destination: "queue" or "exchange". */
const IDENTITY = ["source", "destination", "to", "routing_key", "arguments", "namespace"];
/** The query for a binding's own namespace. A binding that names none is in the selected one. */
const queryOf = ({ namespace }) => (namespace === undefined ? {} : { namespace });

function sourceCell(row) {
  const isElsewhere = row.namespace && row.namespace !== currentRoute().query.namespace;
  return html`
    <${Link} to=${["exchanges", row.source]} query=${queryOf(row)} />
    ${isElsewhere && html` <span class="muted">in ${row.namespace}</span>`}
  `;
}

const SOURCE = [{ title: "Exchange", cell: sourceCell }];
const DESTINATION = [
  { title: "Destination", cell: (row) => html`<${Link} to=${[`${row.to}s`, row.destination]} />` },
  { title: "Kind", cell: (row) => (row.to === "queue" ? "Queue or topic" : "Exchange") },
];
const ROUTING = [{ title: "Routing key", cell: (row) => html`<code>${text(row.routing_key)}</code>` }, argumentsColumn];

function Bind({ target, target: { fixed, namespace }, onClose }) {
  const send = (body) => act(apiUrl(["bindings"], queryOf(target)), body);
  const title = fixed.source ? `Bind from ${fixed.source}` : `Bind to ${fixed.destination}`;
  return html`
    <${SchemaDialog} title=${title} verb="Bind" type="Binding" fixed=${fixed} action=${send} onClose=${onClose}>
      ${namespace && html`<p>The source is an exchange of the namespace ${namespace}.</p>`}
    <//>
  `;
}

function Unbind({ target, onClose }) {
  const { source, destination, to, routing_key } = target;
  const binding = { source, destination, to, routing_key, arguments: target.arguments };
  const url = (endpoint) => apiUrl(["bindings", endpoint], queryOf(target));
  const preview = useResource(url("deletion-preview"), { body: binding });
  const send = () => act(url("delete"), binding);
  return html`
    <${FormDialog} title="Remove this binding?" verb="Unbind" destructive action=${send} onClose=${onClose}>
      <p>
        It routes from ${source} to ${destination}${routing_key && html` with the key <code>${routing_key}</code>`}.
      </p>
      <${Loss} resource=${preview} />
    <//>
  `;
}

/**
 * `fixed` has the fields that all these bindings share: `source` on an exchange's page, or else `destination` and
 * `to`. `denied.bind` says why the user may not add a binding, and `unbind_denied[i]` why it may not remove
 * `bindings[i]`.
 */
export function Bindings({ bindings, fixed, namespace, denied, unbind_denied }) {
  // `button` makes one action's button, and `column` a table column of them. `outlet` shows the open dialog.
  const { button, column, outlet } = useActions();
  const noPath = []; // Both forms have their own API paths.
  // The CSS class "push" aligns the button to the right.
  const add = button({ name: "Add binding", Form: Bind, id: "bind" }, noPath, { fixed, namespace, denied }, "push");
  const remove = column([{ name: "Unbind", Form: Unbind, id: "unbind", destructive: true }], noPath, IDENTITY);
  return html`
    ${outlet}
    <${Card} title="Bindings" tools=${add}>
      <${Table}
        columns=${[...(fixed.source ? DESTINATION : SOURCE), ...ROUTING, remove]}
        rows=${bindings.slice(0, ROWS_MAX).map((each, at) => ({ ...each, denied: { unbind: unbind_denied[at] } }))}
        empty=${fixed.source ? "This exchange has no bindings." : "No bindings from exchanges that you may read in this namespace."}
      />
      ${bindings.length > ROWS_MAX && html`<footer>${ROWS_MAX} of ${count(bindings.length)}</footer>`}
    <//>
  `;
}

export function BindingsTo({ path, target: { denied } }) {
  const show = (found) =>
    html`<${Bindings} ...${found} fixed=${{ destination: found.destination, to: "queue" }} denied=${denied} />`;
  return html`<${Loaded} resource=${useResource(apiUrl([...path, "bindings"]))}>${show}<//>`;
}
