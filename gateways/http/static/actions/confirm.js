// The confirmation of an action that loses messages or cannot be undone.
import { Loss } from "../components/advice.js";
import { Field } from "../components/basics.js";
import { FormDialog } from "../components/dialog.js";
import { apiUrl, awaitFigures, request } from "../lib/api.js";
import { visible } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { href } from "../lib/router.js";

/** Runs `action` once the user has typed `name`, exactly or as the console shows it. */
export function TypeToConfirm({ verb, name, action, onClose, children }) {
  function confirm(fields) {
    if (![name, visible(name)].includes(fields.name)) throw new Error(`Type "${name}" to confirm.`);
    return action(fields);
  }
  return html`
    <${FormDialog} title="${verb} ${name}?" verb=${verb} destructive action=${confirm} onClose=${onClose}>
      ${children}
      <${Field} name="Type the name to confirm"><input name="name" required autocomplete="off" /><//>
    <//>
  `;
}

const PreviewedLoss = ({ url }) => html`<${Loss} resource=${useResource(url)} />`;

/**
 * The action that deletes a page's object and returns to its list. The broker says what is lost, unless the object
 * holds no messages and `loses(target)` returns a sentence. `query(target)` gives the requests' query parameters.
 */
export function deletion({ loses, query = () => ({}) } = {}) {
  function Form({ path, target, onClose }) {
    async function send() {
      const { hash } = location;
      await request("DELETE", apiUrl(path, query(target)), {});
      const isStillOnPage = location.hash === hash;
      const list = path.at(-2); // such as "queues" in ["queues", name]
      if (isStillOnPage) location.assign(href([list])); // at once, or the page would say that nothing is found
      await awaitFigures();
    }
    return html`
      <${TypeToConfirm} verb="Delete" name=${target.name} action=${send} onClose=${onClose}>
        ${
          loses
            ? html`<p>${loses(target)}</p>`
            : html`<${PreviewedLoss} url=${apiUrl([...path, "deletion-preview"], query(target))} />`
        }
        <p>Only a backup or archive can undo it.</p>
      <//>
    `;
  }
  return { name: "Delete", Form, id: "delete", destructive: true };
}
