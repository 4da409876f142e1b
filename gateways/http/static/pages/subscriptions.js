// The list of subscriptions of all kinds, and one subscription.
import { ActionHeader } from "../actions/actions.js";
import { editing } from "../actions/configure.js";
import { deletion } from "../actions/confirm.js";
import { pauseOrResume } from "../actions/pause.js";
import { purge } from "../actions/purge.js";
import { Link, Stats, Tabs } from "../components/basics.js";
import { Chart } from "../components/chart.js";
import { SUBSCRIPTION_COLUMNS, SUBSCRIPTION_KINDS } from "../components/columns.js";
import { Failure, Loaded } from "../components/failure.js";
import { ListPage } from "../components/list.js";
import { Discarded, Settings } from "../components/settings.js";
import { Tenants } from "../components/tenants.js";
import { StuckReasons } from "../components/status.js";
import { apiUrl } from "../lib/api.js";
import { count, duration, rate } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { usePoints } from "../lib/series.js";
import { MessageBrowser } from "../messages/browser.js";
import { Consumers } from "../messages/consumers.js";
import { Leases } from "../messages/leases.js";

const SHARED_TABS = {
  activity: "Activity",
  messages: "Messages",
  leases: "In flight",
  consumers: "Consumers",
  settings: "Settings",
};

const edit = editing("ChangeSubscription", ({ detail }) => detail?.settings);
const remove = deletion({ query: ({ kind }) => ({ kind }) });

/** A "shared" subscription is consumed like a queue. A "stream" subscription is only a set of committed offsets. */
function actionsOf({ kind, detail } = {}) {
  if (kind === "shared") return [pauseOrResume(detail?.settings?.paused), edit, purge, remove];
  return kind === "stream" ? [remove] : [];
}

export const Subscriptions = () => html`
  <${ListPage}
    name="subscriptions"
    title="Subscriptions"
    columns=${SUBSCRIPTION_COLUMNS}
    canBeStuck
    empty="No subscriptions yet. They appear when a client subscribes to a topic."
  />
`;

function Details({ path, subscription, tab }) {
  const { kind, detail } = subscription;
  const points = usePoints(path, subscription, { kind });
  const stats = [
    ["Lag", count(subscription.backlog)],
    ["In flight", count(subscription.leased)],
    ...(subscription.dead_letters ? [["Dead letters waiting", count(subscription.dead_letters), "warning"]] : []),
    ["Consumers", count(subscription.consumers)],
    ["Oldest message", duration(subscription.oldest_age_ms || null)],
    ["Kind", html`<span class="wraps">${SUBSCRIPTION_KINDS[kind]}</span>`],
  ];
  return html`
    <${StuckReasons} reasons=${subscription.stuck} />
    <${Failure} error=${subscription.detail_error} />
    <${Stats} items=${stats} />
    ${kind === "shared" && html`<${Tabs} path=${path} query=${{ kind }} tabs=${SHARED_TABS} current=${tab} denied=${subscription.denied} />`}
    ${
      tab === "activity" &&
      html`
        <div class="columns">
          <${Chart} title="Message rate" points=${points} format=${rate} lines=${{ consume_rate: "Consumed" }} />
          <${Chart} title="Lag" points=${points} lines=${{ backlog: "Lag", leased: "In flight" }} />
        </div>
        <${Tenants} tenants=${detail?.tenants} />
        <${Discarded} counts=${detail?.discarded} />
        ${
          kind === "stream" &&
          html`<p><${Link} to=${["groups", subscription.name]}>Members, lag by partition, and resetting offsets<//></p>`
        }
      `
    }
    ${tab === "messages" && html`<${MessageBrowser} source=${path} />`}
    ${tab === "leases" && html`<${Leases} source=${path} />`}
    ${tab === "consumers" && html`<${Consumers} source=${path} />`}
    ${tab === "settings" && html`<${Settings} values=${detail?.settings} />`}
  `;
}

export function Subscription({ path, query: { kind, tab = "activity" } }) {
  const resource = useResource(apiUrl(path, { kind }));
  const [, topic, , name] = path; // ["topics", TOPIC, "subscriptions", NAME]
  const parent = html`<${Link} to=${["topics"]}>Topics<//> / <${Link} to=${["topics", topic]} />`;
  return html`
    <${ActionHeader}
      title=${name}
      parent=${parent}
      path=${path}
      target=${resource.data}
      actions=${actionsOf(resource.data)}
    />
    <${Loaded} resource=${resource}>
      ${(found) => html`<${Details} path=${path} subscription=${found} tab=${tab} />`}
    <//>
  `;
}
