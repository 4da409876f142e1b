// The buttons of actions, the open dialog and the last result.
import { Notice, PageHeader } from "../components/basics.js";
import { html, useState } from "../lib/preact.js";

/**
 * An action is { name, Form, right, destructive }. Its button is disabled if `target.rights` lacks `right`.
 * The form gets the API path and the object that it acts on, and reports its result to `onDone`.
 * Returns `button(action, path, target)`, `column(actions, path, identity, rights)` for the rows of a table, and
 * `outlet`, which shows the dialog and the result. `identity` lists the fields that tell the rows apart.
 */
export function useActions() {
  const [open, setOpen] = useState(null);
  const [result, setResult] = useState(null);
  function button(action, path, target, style = "") {
    const isDenied = action.right && target?.rights && !target.rights.includes(action.right);
    function start() {
      setResult(null);
      setOpen({ Form: action.Form, path, target }); // A refresh must not put another row behind the dialog.
    }
    return html`
      <button
        class="action ${style} ${action.destructive ? "bad" : ""}"
        disabled=${isDenied}
        onClick=${start}
        title=${isDenied ? `Needs the ${action.right} permission` : null}
      >
        ${action.name}
      </button>
    `;
  }
  const column = (actions, path, identity, rights) => ({
    title: "Actions",
    number: true,
    keyOf: (row) => JSON.stringify(identity.map((field) => row[field])),
    cell: (row) => actions.map((action) => button(action, path, { rights, ...row }, "link")),
  });
  const onDone = (text, tone = "good") => setResult({ text, tone });
  const outlet = html`
    ${result && html`<${Notice} tone=${result.tone}>${result.text}<//>`}
    ${open && html`<${open.Form} ...${open} onClose=${() => setOpen(null)} onDone=${onDone} />`}
  `;
  return { button, column, outlet };
}

export function ActionHeader({ title, parent, path, target, actions }) {
  const { button, outlet } = useActions();
  return html`
    <${PageHeader} title=${title} parent=${parent}>${target && actions.map((each) => button(each, path, target))}<//>
    ${outlet}
  `;
}
