// Delete the messages of a queue, or skip those of a shared subscription.
import { actAndAwaitFigures } from "../lib/api.js";
import { count, plural } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { TypeToConfirm } from "./confirm.js";

export const about = (number, noun) => (number == null ? `all ${noun}s` : `about ${plural(number, noun)}`);

const QueueEffect = ({ target: { backlog, leased } }) => html`
  <p>This deletes ${about(backlog == null ? null : backlog - leased, "waiting message")}. Only a backup or archive can undo it.</p>
  <label class="inline">
    <input type="checkbox" name="leased" />
    Also delete messages in flight (${count(leased)})
  </label>
`;

const SubscriptionEffect = ({ target }) => html`
  <p>
    This subscription skips ${about(target.backlog, "message")}, including those in flight. They stay in the topic for
    other subscriptions.
  </p>
`;

function Form({ path, target, onDone, onClose }) {
  async function send({ leased }) {
    // The checkbox gives "on" or undefined. Send true, or leave the field out.
    const { purged } = await actAndAwaitFigures([...path, "purge"], { leased: leased && true });
    onDone(`Purged ${plural(purged, "message")}.`);
  }
  return html`
    <${TypeToConfirm} verb="Purge" name=${target.name} action=${send} onClose=${onClose}>
      <${path[0] === "queues" ? QueueEffect : SubscriptionEffect} target=${target} />
    <//>
  `;
}

export const purge = { name: "Purge", Form, id: "purge", destructive: true };
