// One message: its content and, in a queue or shared subscription, its history.
import { useActions } from "../actions/actions.js";
import { cancelMessage, retryMessage } from "../actions/jobs.js";
import { Facts } from "../components/basics.js";
import { Holder } from "../components/clients.js";
import { Dialog } from "../components/dialog.js";
import { Loaded } from "../components/failure.js";
import { apiUrl } from "../lib/api.js";
import { count, exactTime, label, time } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { Body, FieldValue, Inline } from "./bytes.js";

const EVENTS = {
  leased: "Delivered",
  acked: "Acknowledged",
  returned: "Requeued",
  "lease-ended": "Lease expired",
  "consumer-gone": "Consumer disconnected",
  "given-up": "Dead-lettering started",
  "taken-back": "Redrive started",
  stayed: "Redrive cancelled",
  sought: "Subscription moved by a seek",
};

function Event({ event }) {
  const details = [
    event.deliveries && `delivery ${event.deliveries}`,
    event.until_ms ? `until ${time(event.until_ms)}` : event.what === "leased" && "held until acknowledged",
    event.queue && `to ${event.queue}`,
    event.why,
  ];
  return html`
    <li>
      <b>${EVENTS[event.what] ?? label(event.what)}</b> <span class="muted">${time(event.at_ms)}</span>
      ${event.consumer && html`<div><${Holder} of=${event} /></div>`}
      <div class="muted">${details.filter(Boolean).join(", ")}</div>
    </li>
  `;
}

function History({ trace }) {
  // The time of the publish leaves the log with the message.
  const published = { what: "published", at_ms: trace.published_ms, why: !trace.published_ms && "time not kept" };
  const since = Math.max(trace.known_since_ms, trace.acks_since_ms);
  return html`
    <h3>History</h3>
    <ol class="timeline" aria-label="History">
      ${[published, ...trace.events].map(
        (event) => html`<${Event} event=${event} />`,
      )}
    </ol>
    ${since > (trace.published_ms ?? 0) && html`<p class="muted">Events before ${time(since)} may be missing.</p>`}
  `;
}

function FieldList({ title, fields, omitted }) {
  if (!fields.length) return null;
  return html`
    <h3>${title}</h3>
    <${Facts} items=${fields.map((field) => [field.name, html`<${FieldValue} field=${field} />`])} />
    ${omitted && html`<p class="muted">And ${count(omitted)} more.</p>`}
  `;
}

function Content({ message }) {
  const { error, fields, value, packed } = message;
  const properties = message.properties.filter(({ name }) => name !== "plait.dead-letter.error");
  const isAllFields = packed || (!value && fields.length > 0);
  return html`
    ${error && html`<h3>Error</h3><pre tabindex="0" aria-label="Error">${error}</pre>`}
    ${
      value && !packed
        ? html`<${Body} bytes=${value} fileName="message-${message.partition}-${message.offset}.bin" />`
        : !packed && html`<p class="muted">The body is null.</p>`
    }
    <${FieldList} title=${isAllFields ? "Fields" : "Headers"} fields=${fields} omitted=${message.fields_omitted} />
    <${FieldList} title="Properties" fields=${properties} omitted=${message.properties_omitted} />
  `;
}

/** `id` is "PARTITION:OFFSET". Only a message of a `queue` can be cancelled and retried. */
export function MessageDialog({ source, id, queue, onClose }) {
  const { button, outlet } = useActions();
  const buttonOf = (action) => button(action, ["jobs"], { id: `${source[1]}:${id}`, denied: queue.denied });
  const resource = useResource(apiUrl([...source, "messages", ...id.split(":")]), { everyMs: 0 });
  const facts = ({ message, state }) => [
    ["State", state && label(state)],
    ["Timestamp", message && exactTime(message.timestamp_ms)],
    [
      "Key",
      message?.key &&
        html`<${Inline} bytes=${message.key} whole />`,
    ],
    ["Held by", message?.consumer && html`<${Holder} of=${message} />`],
    ["Deliveries", message?.deliveries],
    ["Expires", message?.expires_at_ms && time(message.expires_at_ms)],
  ];
  return html`
    <${Dialog} title="Message ${id}" wide onClose=${onClose}>
      <${Loaded} resource=${resource}>
        ${(found) => html`
          <${Facts} items=${facts(found)} />
          ${
            found.message
              ? html`<${Content} message=${found.message} />`
              : html`<p class="muted">The content is not available.</p>`
          }
          ${found.events && html`<${History} trace=${found} />`}
        `}
      <//>
      ${outlet}
      <div class="row end">
        ${queue && resource.data?.message && [retryMessage, cancelMessage].map(buttonOf)}
        <button key="close" onClick=${onClose}>Close</button>
      </div>
    <//>
  `;
}
