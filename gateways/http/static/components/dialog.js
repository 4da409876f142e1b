// Modal dialogs. The browser traps the focus, closes them on Escape and restores the focus afterwards.
import { html, useLayoutEffect, useRef } from "../lib/preact.js";
import { useSubmit } from "../lib/requests.js";
import { Failure } from "./failure.js";

export function Dialog({ title, wide, onClose, children }) {
  const element = useRef();
  useLayoutEffect(() => {
    const dialog = element.current;
    dialog.onclose = onClose;
    dialog.showModal();
    return () => {
      dialog.onclose = null; // The event comes later, and would close the next dialog.
      dialog.close();
    };
  }, []);
  return html`
    <dialog ref=${element} class=${wide ? "wide" : null} aria-label=${title}>
      <div class="stack">
        <h2>${title}</h2>
        ${children}
      </div>
    </dialog>
  `;
}

/** A form that passes its fields to `action`. It closes on success, and shows the error otherwise. */
export function FormDialog({ title, verb, wide, destructive, action, onClose, children }) {
  const { submit, busy, error } = useSubmit(async (fields) => {
    await action(fields);
    onClose();
  });
  return html`
    <${Dialog} title=${title} wide=${wide} onClose=${onClose}>
      <form class="stack" onSubmit=${submit}>
        ${children}
        <footer class="stack">
          <${Failure} error=${error} />
          <div class="row end">
            <button type="button" onClick=${onClose}>Cancel</button>
            <button class="primary ${destructive ? "bad" : ""}" disabled=${busy}>${verb}</button>
          </div>
        </footer>
      </form>
    <//>
  `;
}
