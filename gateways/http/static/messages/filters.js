// The form that orders and searches messages. Its values are parameters of the page's address.
import { label } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { setQuery } from "../lib/router.js";

export const STATES = {
  ready: "good",
  leased: "neutral",
  delayed: "neutral",
  waiting: "warning",
  held: "neutral",
  "dead-letter": "bad",
};
const ORDERS = { newest: "Newest first", oldest: "Oldest first", offset: "By partition" };

/** A link to an offset or a start time shows what follows it. */
export const orderOf = (query) => query.order ?? (query.offset || query.since_ms ? "oldest" : "newest");

/** The value of a datetime-local field. The address has Unix time, so that a link works in any time zone. */
const localTime = (ms) => (ms ? new Date(Number(ms)).toLocaleString("sv").replace(" ", "T") : "");
const unixTime = (text) => (text ? Math.max(0, new Date(text).getTime()) : null);

export function Filters({ isTopic, query, onSearch }) {
  function search(event) {
    event.preventDefault();
    const { since, until, ...fields } = Object.fromEntries(new FormData(event.target));
    const live = fields.order === "newest" && !(since || until || fields.offset) ? query.live : null;
    setQuery({ ...fields, since_ms: unixTime(since), until_ms: unixTime(until), live });
    onSearch();
  }
  function showHistory({ target: { form } }) {
    const { partition, offset } = form.elements;
    if (offset.value) setQuery({ message: `${partition.value || 0}:${offset.value}` });
    else offset.focus();
  }
  const choice = (name, title, choices, current) => html`
    <select name=${name} aria-label=${title} onChange=${({ target }) => target.form.requestSubmit()}>
      ${choices.map(([value, text]) => html`<option value=${value} selected=${value === current}>${text}</option>`)}
    </select>
  `;
  const field = (name, title, more) =>
    html`<input name=${name} aria-label=${title} placeholder=${title} defaultValue=${query[name]} ...${more} />`;
  // Entering a time or an offset chooses the order that starts there.
  const choosesOrder = (order) => (event) => event.target.value && (event.target.form.elements.order.value = order);
  const timeField = (name, title, order) => html`
    <label class="inline">
      ${title}
      <input
        type="datetime-local"
        step="1"
        name=${name}
        defaultValue=${localTime(query[`${name}_ms`])}
        onInput=${choosesOrder(order)}
      />
    </label>
  `;
  const states = [["", "Any state"], ...Object.keys(STATES).map((state) => [state, label(state)])];
  return html`
    <form class="message-filters" role="search" onSubmit=${search}>
      <div class="row">
        ${field("text", "Text", { placeholder: "Text anywhere", title: "In the body, key or headers. Case matters." })}
        ${field("key", "Key", { size: 14 })}
        ${field("header", "Header", { size: 20, placeholder: "Header or name=value" })}
        ${!isTopic && choice("state", "State", states, query.state)}
        ${choice("order", "Order", Object.entries(ORDERS), orderOf(query))}
        <button class="primary">Search</button>
      </div>
      <div class="row">
        ${timeField("since", "From", "oldest")} ${timeField("until", "Before", "newest")}
        ${field("partition", "Partition", { size: 6, pattern: "[0-9]*" })}
        ${field("offset", "Offset", {
          size: 6,
          pattern: "-?[0-9]*",
          title: "-10 is ten before the end",
          onInput: choosesOrder("oldest"),
        })}
        ${
          !isTopic &&
          html`
            <button type="button" title="Also for a message that has left" onClick=${showHistory}>
              History of offset
            </button>
          `
        }
      </div>
    </form>
  `;
}
