// Small presentational components. A tone is "good", "warning", "bad" or "neutral".
import { visible } from "../lib/format.js";
import { html, useEffect } from "../lib/preact.js";
import { href } from "../lib/router.js";

export const Badge = ({ tone = "neutral", title, children }) => html`
  <span class="badge ${tone}" title=${title}>${children}</span>
`;

export const Notice = ({ tone, title, children }) => html`
  <div class="notice ${tone}" role=${tone === "bad" ? "alert" : "status"}>
    ${
      title &&
      html`<strong>${title}:</strong>${" "}`
    }${children}
  </div>
`;

export const Empty = ({ children }) => html`<p class="empty">${children}</p>`;

/** `to` lists the segments of a path, as in ["queues", "orders"]. Without children, the last one is the text. */
export const Link = ({ to, query, children }) => html`<a href=${href(to, query)}>${children ?? to.at(-1)}</a>`;

export const Card = ({ title, tools, children }) => html`
  <section class="card" aria-label=${title}>
    <header>
      <h2>${title}</h2>
      ${tools}
    </header>
    ${children}
  </section>
`;

/** Headline figures, as [label, value, tone]. */
export const Stats = ({ items }) => html`
  <dl class="stats">
    ${items.map(
      ([name, value, tone]) => html`
        <div class="card">
          <dt>${name}</dt>
          <dd class=${tone}>${value}</dd>
        </div>
      `,
    )}
  </dl>
`;

/** Names and values, as [name, value]. Those without a value are left out. */
export const Facts = ({ items }) => html`
  <dl class="facts">
    ${items
      .filter(([, value]) => value != null)
      .map(
        ([name, value]) => html`
          <dt>${name}</dt>
          <dd>${value}</dd>
        `,
      )}
  </dl>
`;

export const Field = ({ name, hint, children }) => html`
  <label>
    ${name}${children}${
      hint &&
      html`<small>${hint}</small>`
    }
  </label>
`;

/** A link of a menu. With a `reason`, it is disabled. */
export const MenuLink = ({ to, isCurrent, reason, children }) =>
  reason
    ? html`<a key="disabled" aria-disabled="true" title=${reason}>${children}</a>`
    : html`<a href=${to} aria-current=${isCurrent ? "page" : null}>${children}</a>`;

// The action that a user must be allowed to take to open a tab. Tabs that are not listed are open to all.
const TAB_ACTIONS = { messages: "browse", jobs: "browse", leases: "browse" };

/** `tabs` maps the values of the page's `tab` parameter to titles. `denied` maps forbidden actions to reasons. */
export const Tabs = ({ path, query, tabs, current, denied }) => html`
  <nav class="tabs" aria-label="Sections">
    ${Object.entries(tabs).map(
      ([tab, title]) => html`
        <${MenuLink} to=${href(path, { ...query, tab })} isCurrent=${tab === current} reason=${denied[TAB_ACTIONS[tab]]}>
          ${title}
        <//>
      `,
    )}
  </nav>
`;

export function PageHeader({ title, parent, children }) {
  useEffect(() => {
    document.title = visible(`${title} · Plait`);
  }, [title]);
  return html`
    <header class="page-header">
      <div>
        ${parent}
        <h1>${title}</h1>
      </div>
      <div class="row push">${children}</div>
    </header>
  `;
}
