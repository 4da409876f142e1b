// Delete the messages of a queue, after the user has typed its name.
import { Field } from "../components/basics.js";
import { FormDialog } from "../components/dialog.js";
import { actAndAwaitFigures } from "../lib/api.js";
import { count, plural } from "../lib/format.js";
import { html } from "../lib/preact.js";

function Form({ path, target, onDone, onClose }) {
  async function send({ name, leased }) {
    if (name !== target.name) throw new Error(`Type "${target.name}" to confirm.`);
    const { purged } = await actAndAwaitFigures([...path, "purge"], { leased: !!leased });
    onDone(`Purged ${plural(purged, "message")}.`);
  }
  const waiting =
    target.backlog == null ? "all waiting messages" : `about ${plural(target.backlog - target.leased, "waiting message")}`;
  return html`
    <${FormDialog} title="Purge ${target.name}?" verb="Purge" destructive action=${send} onClose=${onClose}>
      <p>This deletes ${waiting} and cannot be undone.</p>
      <${Field} name="Type the queue's name to confirm"><input name="name" required autocomplete="off" /><//>
      <label class="inline">
        <input type="checkbox" name="leased" />
        Also delete messages in flight (${count(target.leased)})
      </label>
    <//>
  `;
}

export const purge = { name: "Purge", Form, right: "read", destructive: true };
