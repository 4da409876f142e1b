// The list of topics, and one topic.
import { ActionHeader } from "../actions/actions.js";
import { creation, editing } from "../actions/configure.js";
import { deletion } from "../actions/confirm.js";
import { publish } from "../actions/publish.js";
import { Card, Link, Stats, Tabs } from "../components/basics.js";
import { BindingsTo } from "../components/bindings.js";
import { Chart, RateChart } from "../components/chart.js";
import {
  consumeRateColumn,
  nameColumn,
  publishRateColumn,
  statusColumn,
  SUBSCRIPTION_COLUMNS,
  topicColumn,
} from "../components/columns.js";
import { Failure, Loaded } from "../components/failure.js";
import { ListPage } from "../components/list.js";
import { Partitions } from "../components/partitions.js";
import { Settings } from "../components/settings.js";
import { StuckReasons } from "../components/status.js";
import { numberColumn, Table } from "../components/table.js";
import { apiUrl } from "../lib/api.js";
import { count, size } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { usePoints, useRowRates } from "../lib/series.js";
import { MessageBrowser } from "../messages/browser.js";

const TABS = { activity: "Activity", messages: "Messages", bindings: "Bindings", settings: "Settings" };
const create = creation("topic", "CreateTopic");
const ACTIONS = [
  publish,
  // `list` extends the page's path, so this request goes to topics/NAME/subscriptions.
  creation("subscription", "CreateSubscription", { list: ["subscriptions"] }),
  editing("ChangeTopic"),
  deletion(),
];
const COLUMNS = [
  nameColumn("topics"),
  statusColumn,
  numberColumn("Partitions", "partitions"),
  numberColumn("Messages", "records"),
  {
    title: "Subscriptions",
    number: true,
    cell: (row) => count(row.subscriptions_complete ? row.subscriptions.length : null),
  },
  numberColumn("Largest lag", "backlog"),
  publishRateColumn,
  consumeRateColumn,
  numberColumn("Size", "size_bytes", size),
];

export const Topics = () => html`
  <${ListPage} name="topics" title="Topics" columns=${COLUMNS} canBeStuck actions=${[create]} empty="No topics yet." />
`;

function Subscriptions({ topic }) {
  const rows = useRowRates({
    time_ms: topic.time_ms,
    items: topic.subscriptions.map((each) => ({ ...each, topic: topic.name })),
  });
  const columns = SUBSCRIPTION_COLUMNS.filter((column) => column !== topicColumn);
  return html`
    <${Card} title="Subscriptions">
      <${Table}
        columns=${columns}
        rows=${rows}
        complete=${topic.subscriptions_complete}
        empty="This topic has no subscriptions."
      />
    <//>
  `;
}

function Details({ path, topic, tab }) {
  const points = usePoints(path, topic);
  const stats = [
    ["Messages", count(topic.records)],
    ["Largest lag", count(topic.backlog)],
    ["Consumers", count(topic.consumers)],
    ["Partitions", count(topic.partitions)],
    ["Size", size(topic.size_bytes)],
  ];
  return html`
    <${StuckReasons} reasons=${topic.stuck} />
    <${Failure} error=${topic.detail_error} />
    <${Stats} items=${stats} />
    <${Tabs} path=${path} tabs=${TABS} current=${tab} denied=${topic.denied} />
    ${
      tab === "activity" &&
      html`
        <div class="columns">
          <${RateChart} points=${points} />
          <${Chart} title="Lag" points=${points} lines=${{ backlog: "Largest lag" }} />
        </div>
        <${Subscriptions} topic=${topic} />
        <${Partitions} partitions=${topic.partitions_detail} />
      `
    }
    ${tab === "messages" && html`<${MessageBrowser} source=${path} isTopic />`}
    ${tab === "bindings" && html`<${BindingsTo} path=${path} target=${topic} />`}
    ${tab === "settings" && html`<${Settings} values=${topic.settings} sources=${topic.setting_sources} />`}
  `;
}

export function Topic({ path, query: { tab = "activity" } }) {
  const [, name] = path; // The path is ["topics", name].
  const resource = useResource(apiUrl(path));
  return html`
    <${ActionHeader}
      title=${name}
      parent=${html`<${Link} to=${["topics"]}>Topics<//>`}
      path=${path}
      target=${resource.data}
      actions=${ACTIONS}
    />
    <${Loaded} resource=${resource}>
      ${(topic) => html`<${Details} path=${path} topic=${topic} tab=${tab} />`}
    <//>
  `;
}
