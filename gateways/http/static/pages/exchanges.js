// The list of exchanges, and one exchange with its bindings.
import { ActionHeader } from "../actions/actions.js";
import { creation } from "../actions/configure.js";
import { deletion } from "../actions/confirm.js";
import { publish } from "../actions/publish.js";
import { Badge, Card, Empty, Link, Stats } from "../components/basics.js";
import { argumentsColumn, Bindings } from "../components/bindings.js";
import { publishRateColumn } from "../components/columns.js";
import { Loaded } from "../components/failure.js";
import { ListPage } from "../components/list.js";
import { Settings } from "../components/settings.js";
import { apiUrl } from "../lib/api.js";
import { count, label, rate, text } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";

const FLAGS = ["durable", "auto_delete", "internal"];

const flags = (exchange) => FLAGS.filter((flag) => exchange[flag]).map((flag) => html`<${Badge}>${label(flag)}<//>`);

const COLUMNS = [
  {
    title: "Name",
    sort: "name",
    cell: ({ name, namespace }) =>
      name ? html`<${Link} to=${["exchanges", name]} query=${{ namespace }} />` : "(default)",
  },
  { title: "Type", sort: "type", cell: (row) => row.type },
  { title: "Flags", cell: flags },
  argumentsColumn,
  publishRateColumn,
  { title: "Routed", number: true, cell: (row) => rate(row.route_rate) },
];
const NAMESPACE_COLUMN = { title: "Namespace", sort: "namespace", cell: (row) => text(row.namespace) };
const RATES_NOTE =
  "A message counts at the exchange that its client published it to. Routed counts its copies for queues and topics." +
  " Rates are unknown while a node is down.";

const create = creation("exchange", "CreateExchange");
const remove = deletion();

export function Exchanges({ query, session }) {
  const showsAll = !query.namespace && session.namespaces.length > 1;
  return html`
    <${ListPage}
      name="exchanges"
      title="Exchanges"
      columns=${showsAll ? COLUMNS.toSpliced(1, 0, NAMESPACE_COLUMN) : COLUMNS}
      query=${{ all_namespaces: showsAll || null }}
      identity=${["namespace", "name"]}
      actions=${[create]}
      note=${RATES_NOTE}
      empty="No exchanges here."
    />
  `;
}

function Details({ exchange }) {
  const { bindings } = exchange; // Absent if the user may not list them.
  const stats = [
    ["Type", exchange.type],
    ["Bindings", count(bindings?.length)],
    ...FLAGS.map((flag) => [label(flag), exchange[flag] ? "Yes" : "No"]),
  ];
  return html`
    <${Stats} items=${stats} />
    ${
      bindings
        ? html`<${Bindings} ...${exchange} fixed=${{ source: exchange.name }} />`
        : html`<${Card} title="Bindings"><${Empty}>Listing the bindings needs the read permission.<//><//>`
    }
    ${
      Object.keys(exchange.arguments ?? {}).length > 0 &&
      html`<${Settings} title="Arguments" values=${exchange.arguments} />`
    }
  `;
}

export function Exchange({ path }) {
  const name = path[1]; // The path is ["exchanges", name].
  const resource = useResource(apiUrl(path));
  const parent = html`<${Link} to=${["exchanges"]}>Exchanges<//>`;
  const mayPublish = !resource.data?.internal;
  const isBuiltIn = name.startsWith("amq.");
  return html`
    <${ActionHeader}
      title=${name}
      parent=${parent}
      path=${path}
      target=${resource.data}
      actions=${[mayPublish && publish, !isBuiltIn && remove].filter(Boolean)}
    />
    <${Loaded} resource=${resource}>
      ${(exchange) => html`<${Details} exchange=${exchange} />`}
    <//>
  `;
}
