// Navigation, the namespace and theme selectors, and the logged-in user.
import { logOut, OPENAPI_URL } from "../lib/api.js";
import { label } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useDenied } from "../lib/requests.js";
import { href } from "../lib/router.js";
import { currentTheme, setTheme } from "../lib/theme.js";
import { Field, MenuLink } from "./basics.js";

const SECTIONS = {
  overview: "Overview",
  queues: "Queues",
  jobs: "Jobs",
  topics: "Topics",
  subscriptions: "Subscriptions",
  groups: "Consumer groups",
  exchanges: "Exchanges",
  connections: "Connections",
  nodes: "Nodes",
  archive: "Archive",
  policies: "Policies",
  users: "Users",
  quotas: "Quotas",
  audit: "Audit log",
};

export const Brand = () => html`
  <div class="brand">
    <img src="/static/logo.svg" width="28" height="28" alt="" />
    Plait
  </div>
`;

function Namespaces({ names, current, section }) {
  const open = ({ target }) => location.assign(href([section], { namespace: target.value }));
  const options = [...new Set(["", ...names, current])].map(
    (name) => html`<option value=${name}>${name || "All (full names)"}</option>`,
  );
  return (
    options.length > 1 &&
    html`
      <${Field} name="Namespace">
        <select value=${current} onChange=${open}>
          ${options}
        </select>
      <//>
    `
  );
}

export function Sidebar({ session, route: { path, query } }) {
  // The section is the path's first segment. The only nested page, topics/NAME/subscriptions/NAME, instead
  // belongs to the section in its third segment.
  const section = path[2] ?? path[0] ?? "overview";
  const denied = useDenied(); // Maps each section that the user may not open to the reason.
  const link = ([name, title]) => html`
    <${MenuLink} to=${href([name])} isCurrent=${name === section} reason=${denied[name]}>${title}<//>
  `;
  return html`
    <aside class="sidebar">
      <${Brand} />
      <nav aria-label="Main">${Object.entries(SECTIONS).map(link)}</nav>
      <footer>
        <${Namespaces} names=${session.namespaces} current=${query.namespace ?? ""} section=${section} />
        <${Field} name="Theme">
          <select value=${currentTheme()} onChange=${({ target }) => setTheme(target.value)}>
            ${["system", "light", "dark"].map((theme) => html`<option value=${theme}>${label(theme)}</option>`)}
          </select>
        <//>
        ${
          session.user &&
          html`
            <div class="row">
              ${session.user}
              <button class="link push" onClick=${logOut}>Log out</button>
            </div>
          `
        }
        <div>Plait ${session.version}, node ${session.node}${session.read_only && ", view only"}</div>
        <a href=${OPENAPI_URL}>OpenAPI description</a>
      </footer>
    </aside>
  `;
}
