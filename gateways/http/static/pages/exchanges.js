// The list of exchanges, and one exchange with its bindings.
import { ActionHeader } from "../actions/actions.js";
import { publish } from "../actions/publish.js";
import { Badge, Card, Empty, Link, Stats } from "../components/basics.js";
import { Loaded } from "../components/failure.js";
import { ListPage } from "../components/list.js";
import { Settings } from "../components/settings.js";
import { Table } from "../components/table.js";
import { apiUrl } from "../lib/api.js";
import { count, label, text } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";

const BINDING_ROWS_MAX = 500;
const FLAGS = ["durable", "auto_delete", "internal"];

const flags = (exchange) =>
  FLAGS.filter((flag) => exchange[flag]).map(
    (flag) => html`<${Badge}>${label(flag)}<//>`,
  );
const argumentsColumn = {
  title: "Arguments",
  cell: (row) =>
    Object.keys(row.arguments ?? {}).length
      ? html`<code>${JSON.stringify(row.arguments)}</code>`
      : text(null),
};

const COLUMNS = [
  {
    title: "Name",
    sort: "name",
    cell: ({ name }) =>
      name
        ? html`<${Link} to=${["exchanges", name]} />`
        : "(default)",
  },
  { title: "Type", sort: "type", cell: (row) => row.type },
  { title: "Flags", cell: flags },
  argumentsColumn,
];

const BINDING_COLUMNS = [
  { title: "Destination", cell: (row) => html`<${Link} to=${[`${row.to}s`, row.destination]} />` },
  { title: "Kind", cell: (row) => (row.to === "queue" ? "Queue or topic" : "Exchange") },
  { title: "Routing key", cell: (row) => html`<code>${text(row.routing_key)}</code>` },
  argumentsColumn,
];

export const Exchanges = () => html`
  <${ListPage}
    name="exchanges"
    title="Exchanges"
    columns=${COLUMNS}
    empty="No exchanges here. Each namespace has its own: choose one in the menu."
  />
`;

function Details({ exchange }) {
  const { bindings } = exchange;
  const stats = [
    ["Type", exchange.type],
    ["Bindings", count(bindings?.length)],
    ...FLAGS.map((flag) => [label(flag), exchange[flag] ? "Yes" : "No"]),
  ];
  return html`
    <${Stats} items=${stats} />
    <${Card} title="Bindings">
      ${
        bindings
          ? html`
              <${Table}
                columns=${BINDING_COLUMNS}
                rows=${bindings.slice(0, BINDING_ROWS_MAX)}
                empty="This exchange has no bindings."
              />
            `
          : html`<${Empty}>Listing the bindings needs the read permission.<//>`
      }
      ${
        bindings?.length > BINDING_ROWS_MAX &&
        html`<footer>${BINDING_ROWS_MAX} of ${count(bindings.length)}</footer>`
      }
    <//>
    ${
      Object.keys(exchange.arguments ?? {}).length > 0 &&
      html`<${Settings} title="Arguments" values=${exchange.arguments} />`
    }
  `;
}

export function Exchange({ path }) {
  const resource = useResource(apiUrl(path));
  const parent = html`<${Link} to=${["exchanges"]}>Exchanges<//>`;
  return html`
    <${ActionHeader}
      title=${path[1]}
      parent=${parent}
      path=${path}
      target=${resource.data}
      actions=${resource.data?.internal ? [] : [publish]}
    />
    <${Loaded} resource=${resource}>
      ${(exchange) => html`<${Details} exchange=${exchange} />`}
    <//>
  `;
}
