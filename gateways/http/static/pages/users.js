// The list of users, and one user with its permissions. On a user's page, `path` is ["users", name].
import { ActionHeader, useActions } from "../actions/actions.js";
import { creation, report } from "../actions/configure.js";
import { deletion } from "../actions/confirm.js";
import { Badge, Card, Facts, Link, Notice } from "../components/basics.js";
import { nameColumn } from "../components/columns.js";
import { FormDialog } from "../components/dialog.js";
import { Loaded } from "../components/failure.js";
import { SchemaDialog } from "../components/form.js";
import { ListPage } from "../components/list.js";
import { Table } from "../components/table.js";
import { act, apiUrl, request } from "../lib/api.js";
import { label, text } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";

const LOGINS = { scram: "Set", imported: "Imported from RabbitMQ", none: "None" };
const RIGHTS = ["read", "write", "configure", "view", "group", "create"];
const namespaceOf = ({ namespace }) => namespace || "(default)";
const tags = (user) => (user.tags.length ? user.tags.map((tag) => html`<${Badge}>${tag}<//>`) : text(null));

const COLUMNS = [
  nameColumn("users"),
  { title: "Tags", cell: tags },
  {
    title: "Namespaces",
    style: "wrap",
    cell: (row) => (row.administrator ? "All" : text(row.permissions.map(namespaceOf).join(", "))),
  },
  { title: "Password", sort: "login", cell: (row) => LOGINS[row.login] },
];

const PERMISSION_COLUMNS = [
  { title: "Namespace", cell: namespaceOf },
  ...RIGHTS.map((right) => ({
    title: label(right),
    cell: (row) => (row[right].length ? row[right].map((each) => html`<div><code>${each}</code></div>`) : text(null)),
  })),
];

export const Users = ({ session }) => html`
  <${ListPage}
    name="users"
    title="Users"
    columns=${COLUMNS}
    actions=${[creation("user", "CreateUser")]}
    empty="No users yet."
  />
  ${!session.login_required && html`<${Notice} tone="neutral">Authentication is off, so nobody has to log in.<//>`}
`;

function Edit({ path, target, onDone, onClose }) {
  const send = (body) => act(path, body, "PATCH").then(() => onDone("Saved the user."));
  return html`
    <${SchemaDialog}
      title="Edit ${target.name}"
      verb="Save"
      type="ChangeUser"
      values=${target}
      onlyChanges
      action=${send}
      onClose=${onClose}
    />
  `;
}

function Grant({ path, target, onDone, onClose }) {
  const { namespace } = target;
  const isNew = namespace === undefined;
  /**
   * `body` has only the edited rights, but the request replaces all of them. So fill in the others from a fresh
   * copy of the user, because another administrator may have changed them since the page was loaded.
   */
  async function send(body) {
    const userPath = path.slice(0, -1); // without the final "permissions"
    const { permissions } = await request("GET", apiUrl(userPath));
    const current = isNew ? {} : permissions.find((each) => each.namespace === namespace);
    const rights = RIGHTS.map((right) => [right, body[right] ?? current?.[right]]);
    const result = await act(path, { ...body, ...Object.fromEntries(rights) }, "PUT");
    report(onDone, "Saved the permissions.", result, "Nothing changed:");
  }
  return html`
    <${SchemaDialog}
      title=${isNew ? "Set permissions" : `Permissions in ${namespaceOf(target)}`}
      verb="Save"
      type="SetPermissions"
      values=${target}
      fixed=${isNew ? {} : { namespace, create_namespace: false }}
      onlyChanges=${!isNew}
      action=${send}
      onClose=${onClose}
    >
      ${isNew && html`<p>This replaces the permissions that the user has in the namespace.</p>`}
    <//>
  `;
}

function Revoke({ path, target, onClose }) {
  const send = () => act(path, { namespace: target.namespace }, "PUT"); // Setting no rights revokes all.
  return html`
    <${FormDialog} title="Revoke the permissions?" verb="Revoke" destructive action=${send} onClose=${onClose}>
      <p>${path[1]} loses all access to the namespace ${namespaceOf(target)}, and its consumers there end.</p>
    <//>
  `;
}

function Details({ path, user }) {
  const { button, column, outlet } = useActions();
  const endpoint = [...path, "permissions"];
  const rowActions = [
    { name: "Edit", Form: Grant },
    { name: "Revoke", Form: Revoke, destructive: true },
  ];
  const facts = [
    ["Tags", tags(user)],
    ["Password", LOGINS[user.login]],
    ["Default namespace", text(user.default_namespace)],
  ];
  // The target is empty, because this button adds a row. "push" is a CSS class.
  const addButton = button({ name: "Set permissions", Form: Grant }, endpoint, {}, "push");
  const actionsColumn = column(rowActions, endpoint, ["namespace"]); // A row is identified by its namespace.
  // `outlet` shows the open dialog, and the result of the last action.
  return html`
    ${outlet}
    <${Card} title="Account"><${Facts} items=${facts} /><//>
    <${Card} title="Permissions" tools=${addButton}>
      <${Table}
        columns=${[...PERMISSION_COLUMNS, actionsColumn]}
        rows=${user.permissions}
        empty=${user.administrator ? "An administrator may do everything." : "This user has no permissions yet."}
      />
    <//>
  `;
}

function Disconnect({ path, onDone, onClose }) {
  const send = () => act([...path, "disconnect"]).then(() => onDone("Closed the user's connections."));
  return html`
    <${FormDialog} title="Disconnect ${path[1]}?" verb="Disconnect" destructive action=${send} onClose=${onClose}>
      <p>Messages that its consumers hold are requeued. Clients with a valid credential can connect again.</p>
    <//>
  `;
}

const ACTIONS = [
  { name: "Edit", Form: Edit },
  { name: "Disconnect", Form: Disconnect },
  deletion({ loses: () => "This closes the user's connections, and deletes its permissions and access keys." }),
];

export function User({ path }) {
  const resource = useResource(apiUrl(path));
  const parent = html`<${Link} to=${["users"]}>Users<//>`;
  return html`
    <${ActionHeader} title=${path[1]} parent=${parent} path=${path} target=${resource.data} actions=${ACTIONS} />
    <${Loaded} resource=${resource}>${(user) => html`<${Details} path=${path} user=${user} />`}<//>
  `;
}
