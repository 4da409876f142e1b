// The header of a page with actions: their buttons, the open dialog and the last result.
import { Notice, PageHeader } from "../components/basics.js";
import { html, useState } from "../lib/preact.js";

/**
 * An action is { name, Form, right, destructive }. Its button is disabled if `target.rights` lacks `right`.
 * The form gets the API path and the object that it acts on, and reports its result to `onDone`.
 */
export function ActionHeader({ title, parent, path, target, actions }) {
  const [open, setOpen] = useState(null);
  const [result, setResult] = useState(null);
  function button(action) {
    const isDenied = target?.rights && !target.rights.includes(action.right);
    function start() {
      setResult(null);
      setOpen(action);
    }
    return html`
      <button
        class=${action.destructive ? "bad" : null}
        disabled=${isDenied}
        onClick=${start}
        title=${isDenied ? `Needs the ${action.right} permission` : null}
      >
        ${action.name}
      </button>
    `;
  }
  return html`
    <${PageHeader} title=${title} parent=${parent}>${target && actions.map(button)}<//>
    ${result && html`<${Notice} tone=${result.tone}>${result.text}<//>`}
    ${
      open &&
      html`
        <${open.Form}
          path=${path}
          target=${target}
          onClose=${() => setOpen(null)}
          onDone=${(text, tone = "good") => setResult({ text, tone })}
        />
      `
    }
  `;
}
