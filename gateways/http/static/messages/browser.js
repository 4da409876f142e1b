// Pages through, searches and follows the messages of a queue, shared subscription or topic, without consuming them.
import { Badge, Card } from "../components/basics.js";
import { Loaded } from "../components/failure.js";
import { LeftOut } from "../components/partitions.js";
import { numberColumn, Table } from "../components/table.js";
import { apiUrl, DATA_CHANGED } from "../lib/api.js";
import { count, exactTime, label, plural, size } from "../lib/format.js";
import { html, useEffect, useState } from "../lib/preact.js";
import { currentRoute, href, setQuery } from "../lib/router.js";
import { FieldSummary, Inline } from "./bytes.js";
import { Filters, orderOf, STATES } from "./filters.js";
import { MessageDialog } from "./message.js";
import { useScan } from "./scan.js";

const PREVIEW_BYTES = 256;
/** Where a page starts: `after` is the API's cursor, and `scanned` counts the messages scanned before it. */
const FIRST_PAGE = { after: null, scanned: 0 };

function messageLink({ partition, offset }) {
  const { path, query } = currentRoute();
  const id = `${partition}:${offset}`;
  return html`<a href=${href(path, { ...query, message: id })}>${id}</a>`;
}

/**
 * A message's `fields` are its headers, except in a Redis entry, where they are the content. That is the case if
 * the value is missing, or is `packed`: merely an encoding of those fields.
 */
const fieldsAreContent = (row) => row.fields.length > 0 && (!row.value || row.packed);
const hasBody = (row) => !fieldsAreContent(row);

/** Python ends a traceback with the exception; other languages begin with it. */
function errorLine(error) {
  const lines = error.trim().split("\n");
  return lines[0].startsWith("Traceback") ? lines.at(-1) : lines[0];
}

/**
 * A column with `shows(row)` appears only if that is true for some row. If every row has an error, Headers and Size
 * are hidden, to leave room for the Error column.
 */
const COLUMNS = [
  { title: "Partition:offset", cell: messageLink },
  { title: "Timestamp", cell: (row) => exactTime(row.timestamp_ms) },
  { title: "Key", style: "shrink", shows: (row) => row.key, cell: (row) => html`<${Inline} bytes=${row.key} />` },
  {
    title: "Headers",
    style: "shrink",
    shows: (row) => !row.error && hasBody(row) && row.fields.length,
    cell: (row) => hasBody(row) && html`<${FieldSummary} fields=${row.fields} />`,
  },
  {
    title: "Body",
    style: "shrink",
    cell: (row) =>
      hasBody(row) ? html`<${Inline} bytes=${row.value} />` : html`<${FieldSummary} fields=${row.fields} />`,
  },
  {
    title: "Error",
    style: "shrink",
    shows: (row) => row.error,
    cell: ({ error }) => error && html`<code class="message-error" title=${error}>${errorLine(error)}</code>`,
  },
  { title: "Size", number: true, shows: (row) => !row.error, cell: (row) => size(row.value?.size_bytes) },
  {
    title: "State",
    shows: (row) => row.state,
    cell: (row) => html`<${Badge} tone=${STATES[row.state]}>${label(row.state)}<//>`,
  },
  { ...numberColumn("Deliveries", "deliveries"), shows: (row) => row.deliveries },
];

function progress({ scanned, remaining, after, skipped }, { isLive, isSearch, isTopic }) {
  if (isLive) {
    if (skipped) return "Messages arrive faster than they can be shown, so some were skipped.";
    return `Waiting for new messages.${isTopic ? "" : " Those that a consumer acknowledges at once may not appear."}`;
  }
  if (!isSearch) return "Browsing does not consume messages or count as a delivery.";
  return `Scanned ${plural(scanned, "message")}; ${after ? `at most ${count(remaining)}` : "none"} left.`;
}

/** `queue` is the description of the source, if that is a queue. */
export function MessageBrowser({ source, isTopic, queue }) {
  const { query } = currentRoute();
  const { state, key, header, text, partition, offset, since_ms, until_ms, message } = query;
  const isLive = Boolean(query.live);
  const isSearch = Boolean(key || header || text);
  const range = isLive ? { order: "newest" } : { order: orderOf(query), offset, since_ms, until_ms };
  const filters = { state, key, header, text, partition, ...range, max_bytes: PREVIEW_BYTES };
  const urlOf = (parameters) => apiUrl([...source, "messages"], { ...filters, ...parameters });

  // The paging state is not kept in the address, because with thousands of partitions a cursor is long. It has:
  // - `starts`: where each page begins, from the first up to the one that is shown
  // - `filtersKey`: the filters to which `starts` belongs. With any others, the first page is shown.
  // - `loads`: a counter, which is raised to load the page again
  const filtersKey = `${isLive} ${urlOf()}`;
  const [paging, setPaging] = useState({ loads: 0 });
  const starts = paging.filtersKey === filtersKey ? paging.starts : [FIRST_PAGE];
  const turnTo = (starts) => setPaging(({ loads }) => ({ filtersKey, starts, loads: loads + 1 }));
  useEffect(() => {
    // This drops `filtersKey`, so a reload returns to the first page.
    const reload = () => setPaging(({ loads }) => ({ loads: loads + 1 }));
    addEventListener(DATA_CHANGED, reload);
    return () => removeEventListener(DATA_CHANGED, reload);
  }, []);
  const restartKey = `${paging.loads} ${filtersKey}`; // The scan starts again whenever this changes.
  const scan = useScan(urlOf, starts.at(-1), isLive, restartKey);

  const emptyText = ({ after }) => {
    if (scan.isBusy) return "Searching…";
    if (isLive) return "No messages yet.";
    return after ? "No matches so far." : "No messages found.";
  };
  const buttons = ({ after, scanned, messages }) => html`
    ${scan.isBusy && html`<button onClick=${scan.stop}>Stop</button>`}
    <button disabled=${starts.length < 2} onClick=${() => turnTo([FIRST_PAGE])}>First</button>
    <button disabled=${starts.length < 2} onClick=${() => turnTo(starts.slice(0, -1))}>Previous</button>
    <button disabled=${scan.isBusy || !after} onClick=${() => turnTo([...starts, { after, scanned }])}>
      ${after && !messages.length ? "Keep searching" : "Next"}
    </button>
  `;
  const toggleLive = () =>
    setQuery(isLive ? { live: null } : { live: 1, order: null, offset: null, since_ms: null, until_ms: null });
  return html`
    <${Card}
      title="Messages"
      tools=${html`<button class="push" aria-pressed=${String(isLive)} onClick=${toggleLive}>Live tail</button>`}
    >
      <${Filters} key=${isLive} isTopic=${isTopic} query=${query} onSearch=${() => turnTo([FIRST_PAGE])} />
      <${Loaded} resource=${scan}>
        ${(page) => html`
          <div class="message-list">
            <${Table}
              columns=${COLUMNS.filter(({ shows }) => !shows || page.messages.some(shows))}
              rows=${page.messages}
              empty=${emptyText(page)}
            />
          </div>
          <${LeftOut} partitions=${page.unavailable} />
          <footer class="row">
            <span>${progress(page, { isLive, isSearch, isTopic })}</span>
            <span class="push" />
            ${!isLive && buttons(page)}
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
          queue=${queue}
          onClose=${() => setQuery({ message: null })}
        />
      `
    }
  `;
}
