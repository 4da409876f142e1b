// Pages through the messages of a queue, shared subscription or topic, without consuming them.
import { Badge, Card } from "../components/basics.js";
import { Loaded } from "../components/failure.js";
import { numberColumn, Table } from "../components/table.js";
import { apiUrl, DATA_CHANGED } from "../lib/api.js";
import { label, size, time } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { currentRoute, href, setQuery } from "../lib/router.js";
import { Inline } from "./bytes.js";
import { MessageDialog } from "./message.js";

const PAGE_MESSAGES = 25;
const PREVIEW_BYTES = 256;
const STATES = {
  ready: "good",
  leased: "neutral",
  delayed: "neutral",
  waiting: "warning",
  held: "neutral",
  "dead-letter": "bad",
};

function messageLink({ partition, offset }) {
  const { path, query } = currentRoute();
  const id = `${partition}:${offset}`;
  return html`<a href=${href(path, { ...query, message: id })}>${id}</a>`;
}

const CONTENT_COLUMNS = [
  { title: "Partition:offset", cell: messageLink },
  { title: "Timestamp", cell: (row) => time(row.timestamp_ms) },
  { title: "Key", style: "shrink", cell: (row) => html`<${Inline} bytes=${row.key} />` },
  { title: "Body", style: "shrink", cell: (row) => html`<${Inline} bytes=${row.value} />` },
  { title: "Size", number: true, cell: (row) => size(row.value?.size_bytes) },
];
const DELIVERY_COLUMNS = [
  { title: "State", cell: (row) => html`<${Badge} tone=${STATES[row.state]}>${label(row.state)}<//>` },
  numberColumn("Deliveries", "deliveries"),
];

function Filters({ isTopic, query }) {
  function search(event) {
    event.preventDefault();
    setQuery({ ...Object.fromEntries(new FormData(event.target)), after: null });
    dispatchEvent(new Event(DATA_CHANGED));
  }
  function showHistory({ target: { form } }) {
    const { partition, offset } = form.elements;
    if (offset.value) setQuery({ message: `${partition.value || 0}:${offset.value}` });
    else offset.focus();
  }
  return html`
    <form class="row push" onSubmit=${search}>
      ${
        !isTopic &&
        html`
          <select name="state" aria-label="State" onChange=${({ target }) => target.form.requestSubmit()}>
            <option value="">Any state</option>
            ${Object.keys(STATES).map(
              (state) => html`<option value=${state} selected=${state === query.state}>${label(state)}</option>`,
            )}
          </select>
          <input
            name="header"
            size="16"
            aria-label="Header"
            placeholder="Header or name=value"
            defaultValue=${query.header}
          />
        `
      }
      <input
        name="partition"
        size="7"
        pattern="[0-9]*"
        aria-label="Partition"
        placeholder="Partition"
        defaultValue=${query.partition}
      />
      <input
        name="offset"
        size=${isTopic ? 24 : 9}
        pattern=${isTopic ? "-?[0-9]*" : "[0-9]*"}
        aria-label="Offset"
        placeholder=${isTopic ? "Offset, or -10 for the last 10" : "Offset"}
        defaultValue=${query.offset}
      />
      <button>Browse</button>
      ${
        !isTopic &&
        html`
          <button type="button" title="Also for a message that has left" onClick=${showHistory}>
            History of offset
          </button>
        `
      }
    </form>
  `;
}

export function MessageBrowser({ source, isTopic }) {
  const { query } = currentRoute();
  const { state, header, partition, offset, after, message } = query;
  const filters = { state, header, partition, offset, after, limit: PAGE_MESSAGES, max_bytes: PREVIEW_BYTES };
  const resource = useResource(apiUrl([...source, "messages"], filters), { everyMs: 0 });
  const columns = isTopic ? CONTENT_COLUMNS : [...CONTENT_COLUMNS, ...DELIVERY_COLUMNS];
  return html`
    <${Card}
      title="Messages"
      tools=${html`<${Filters} isTopic=${isTopic} query=${query} />`}
    >
      <${Loaded} resource=${resource}>
        ${(page) => html`
          <${Table}
            columns=${columns}
            rows=${page.messages}
            empty=${page.after ? "No matches so far. Choose Next to keep searching." : "No messages found."}
          />
          <footer class="row">
            <span>Browsing does not consume messages or count as a delivery.</span>
            <button class="push" disabled=${!after} onClick=${() => setQuery({ after: null })}>First</button>
            <button disabled=${!page.after} onClick=${() => setQuery({ after: page.after })}>Next</button>
          </footer>
        `}
      <//>
    <//>
    ${
      message &&
      html`
        <${MessageDialog}
          key=${message}
          source=${source}
          id=${message}
          onClose=${() => setQuery({ message: null })}
        />
      `
    }
  `;
}
