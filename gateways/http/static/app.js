// Entry point: checks the login and shows the page that the address names.
import { Empty, Notice, PageHeader } from "./components/basics.js";
import { Loaded } from "./components/failure.js";
import { Brand, Sidebar } from "./components/sidebar.js";
import { SESSION_CHANGED, SESSION_URL } from "./lib/api.js";
import { html, render, useErrorBoundary } from "./lib/preact.js";
import { useResource } from "./lib/requests.js";
import { address, useRoute } from "./lib/router.js";
import { currentTheme, setTheme } from "./lib/theme.js";
import { Archive } from "./pages/archive.js";
import { Audit } from "./pages/audit.js";
import { Connections } from "./pages/connections.js";
import { Exchange, Exchanges } from "./pages/exchanges.js";
import { Group, Groups } from "./pages/groups.js";
import { Job, Jobs } from "./pages/jobs.js";
import { Login } from "./pages/login.js";
import { Nodes } from "./pages/nodes.js";
import { Overview } from "./pages/overview.js";
import { Policies } from "./pages/policies.js";
import { Queue, Queues } from "./pages/queues.js";
import { Quotas } from "./pages/quotas.js";
import { Subscription, Subscriptions } from "./pages/subscriptions.js";
import { Topic, Topics } from "./pages/topics.js";
import { User, Users } from "./pages/users.js";

const SESSION_REFRESH_MS = 5000;

// "*" stands for a name. A page's path is also its path in the API.
const PAGES = new Map([
  ["", Overview],
  ["overview", Overview],
  ["queues", Queues],
  ["queues/*", Queue],
  ["jobs", Jobs],
  ["jobs/*", Job],
  ["topics", Topics],
  ["topics/*", Topic],
  ["topics/*/subscriptions/*", Subscription],
  ["subscriptions", Subscriptions],
  ["groups", Groups],
  ["groups/*", Group],
  ["exchanges", Exchanges],
  ["exchanges/*", Exchange],
  ["connections", Connections],
  ["nodes", Nodes],
  ["archive", Archive],
  ["policies", Policies],
  ["users", Users],
  ["users/*", User],
  ["quotas", Quotas],
  ["audit", Audit],
]);

const NoSuchPage = () => html`
  <${PageHeader} title="No such page" />
  <${Empty}>Choose a page from the menu.<//>
`;

function Page({ route, session }) {
  const [error] = useErrorBoundary(console.error);
  if (error) return html`<${Notice} tone="bad" title="This page failed">${String(error)}. Reload it to try again.<//>`;
  // Every second segment is a name, so topics/orders/subscriptions/audit becomes topics/*/subscriptions/*.
  const pattern = route.path.map((segment, index) => (index % 2 ? "*" : segment)).join("/");
  return html`<${PAGES.get(pattern) ?? NoSuchPage} ...${route} session=${session} />`;
}

function App() {
  const route = useRoute();
  const resource = useResource(SESSION_URL, { everyMs: SESSION_REFRESH_MS, refreshOn: SESSION_CHANGED });
  const session = resource.data;
  if (!session)
    return html`
      <div class="card stack login">
        <${Brand} />
        <${Loaded} resource=${resource} />
      </div>
    `;
  if (session.login_required && !session.user) return html`<${Login} />`;
  // The key discards a page's state, such as an open dialog, when the address names another object.
  const key = address(route.path, { namespace: route.query.namespace });
  // If other machines can use this console without a login, `session.exposure` says what they can do.
  return html`
    <button class="skip" onClick=${() => document.querySelector("main").focus()}>Skip to content</button>
    <div class="shell ${session.read_only ? "read-only" : ""}">
      <${Sidebar} session=${session} route=${route} />
      <main class="stack" tabindex="-1">
        ${session.exposure && html`<${Notice} tone="warning" title="Open to everyone">On this node, ${session.exposure}.<//>`}
        <${Page} key=${key} route=${route} session=${session} />
      </main>
    </div>
  `;
}

function focusSearchOnSlash(event) {
  const search = document.querySelector("input[type=search]");
  if (event.key !== "/" || !search || event.target.matches("input, textarea, dialog *")) return;
  event.preventDefault();
  search.focus();
}

setTheme(currentTheme());
addEventListener("keydown", focusSearchOnSlash);
render(html`<${App} />`, document.getElementById("app"));
