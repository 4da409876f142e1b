// Publish one message to a queue, topic or exchange.
import { Field } from "../components/basics.js";
import { FormDialog } from "../components/dialog.js";
import { act } from "../lib/api.js";
import { plural } from "../lib/format.js";
import { html } from "../lib/preact.js";

function parseHeaders(text) {
  const lines = text.split(/\r?\n/).filter((line) => line.trim());
  return Object.fromEntries(
    lines.map((line) => {
      const at = line.indexOf("=");
      if (at < 1) throw new Error(`The header "${line}" is not valid. Write it as name=value.`);
      return [line.slice(0, at).trim(), line.slice(at + 1)];
    }),
  );
}

const number = (text) => (text ? Number(text) : undefined);

const requestBody = (fields) => ({
  ...(fields.base64 ? { value_base64: fields.body.replace(/\s/g, "") } : { value: fields.body }),
  key: fields.key || undefined,
  headers: parseHeaders(fields.headers),
  routing_key: fields.routing_key,
  partition: number(fields.partition),
  priority: number(fields.priority),
  delay_ms: fields.delay?.trim() || undefined,
  ttl_ms: fields.ttl?.trim() || undefined,
});

const OPTIONS = {
  queues: () => html`
    <${Field} name="Delay"><input name="delay" placeholder="Such as 30s" /><//>
    <${Field} name="TTL"><input name="ttl" placeholder="Such as 1h30m" /><//>
    <${Field} name="Priority"><input name="priority" type="number" min="0" /><//>
  `,
  topics: () => html`<${Field} name="Partition"><input name="partition" type="number" min="0" /><//>`,
  exchanges: () => html`<${Field} name="Routing key"><input name="routing_key" /><//>`,
};

// `path` is the target's path in the API, such as ["queues", "orders"]. Its first part selects the OPTIONS.
function Form({ path, target, onDone, onClose }) {
  async function send(fields) {
    const { routed, partition, offset } = await act([...path, "messages"], requestBody(fields));
    // Only an exchange responds with `routed`, the number of destinations.
    if (routed === undefined) onDone(`Published to partition ${partition} at offset ${offset}.`);
    else if (routed) onDone(`Routed to ${plural(routed, "destination")}.`);
    else onDone("No binding matched, so the message was not stored.", "warning");
  }
  return html`
    <${FormDialog} title="Publish to ${target.name}" verb="Publish" action=${send} onClose=${onClose}>
      <${Field} name="Body"><textarea name="body" rows="6" spellcheck=${false} /><//>
      <label class="inline">
        <input type="checkbox" name="base64" />
        Decode from Base64
      </label>
      <div class="fields">
        <${Field} name="Key"><input name="key" /><//>
        ${OPTIONS[path[0]]()}
      </div>
      <${Field} name="Headers" hint="One name=value per line">
        <textarea name="headers" rows="2" spellcheck=${false} />
      <//>
    <//>
  `;
}

export const publish = { name: "Publish", Form, id: "publish" };
