// Modal dialogs. The browser traps the focus, closes them on Escape and restores the focus afterwards.
import { html, useLayoutEffect, useRef, useState } from "../lib/preact.js";
import { useSubmit } from "../lib/requests.js";
import { Failure } from "./failure.js";
import { isHarmful, Preview } from "./preview.js";

export function Dialog({ title, wide, onClose, children }) {
  const element = useRef();
  useLayoutEffect(() => {
    const dialog = element.current;
    dialog.onclose = onClose;
    dialog.showModal();
    return () => {
      // `close()` fires its event later, when `onClose` would close whichever dialog is open by then.
      dialog.onclose = null;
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

/**
 * A form that passes its fields to `action`. It closes on success, and shows the error otherwise. If `preview`
 * finds that messages would be lost, the form shows that, and acts only when it is submitted again unchanged.
 */
export function FormDialog({ title, verb, dismiss = "Cancel", wide, destructive, action, preview, onClose, children }) {
  // The preview on display: `found` is its result, and `text` is the JSON of the fields that it was made for.
  const [shown, setShown] = useState(null);
  const { submit, busy, error } = useSubmit(async (fields, button) => {
    const text = JSON.stringify(fields);
    const wantsPreview = button === "preview";
    const wasPreviewed = shown?.text === text;
    if (preview && (wantsPreview || !wasPreviewed)) {
      const found = await preview(fields);
      if (wantsPreview || isHarmful(found)) return setShown({ found, text });
    }
    await action(fields);
    onClose();
  });
  const isBad = destructive || (shown && isHarmful(shown.found));
  return html`
    <${Dialog} title=${title} wide=${wide || shown} onClose=${onClose}>
      <form class="stack" onSubmit=${submit} onInput=${() => shown && setShown(null)}>
        ${children}
        <footer class="stack">
          ${shown && html`<${Preview} found=${shown.found} />`}
          <${Failure} error=${error} />
          <div class="row end">
            <button type="button" onClick=${onClose}>${dismiss}</button>
            <button class="primary ${isBad ? "bad" : ""}" disabled=${busy}>${verb}</button>
            ${preview && html`<button name="preview" disabled=${busy}>Preview</button>`}
          </div>
        </footer>
      </form>
    <//>
  `;
}
