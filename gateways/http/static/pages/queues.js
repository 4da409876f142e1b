// The list of queues, and one queue.
import { ActionHeader } from "../actions/actions.js";
import { creation, editing } from "../actions/configure.js";
import { deletion } from "../actions/confirm.js";
import { pauseOrResume } from "../actions/pause.js";
import { publish } from "../actions/publish.js";
import { purge } from "../actions/purge.js";
import { redrive, RedriveProgress } from "../actions/redrive.js";
import { undoPurge } from "../actions/undo.js";
import { Link, Notice, Stats, Tabs } from "../components/basics.js";
import { BindingsTo } from "../components/bindings.js";
import { Chart, RateChart } from "../components/chart.js";
import { QUEUE_COLUMNS } from "../components/columns.js";
import { Failure, Loaded } from "../components/failure.js";
import { JobList } from "../components/jobs.js";
import { ListPage } from "../components/list.js";
import { Partitions } from "../components/partitions.js";
import { Discarded, Settings } from "../components/settings.js";
import { Tenants } from "../components/tenants.js";
import { StuckReasons } from "../components/status.js";
import { apiUrl } from "../lib/api.js";
import { count, duration, size } from "../lib/format.js";
import { html, useEffect } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { href } from "../lib/router.js";
import { usePoints } from "../lib/series.js";
import { MessageBrowser } from "../messages/browser.js";
import { Consumers } from "../messages/consumers.js";
import { Leases } from "../messages/leases.js";

const TABS = {
  activity: "Activity",
  messages: "Messages",
  jobs: "Jobs",
  leases: "In flight",
  consumers: "Consumers",
  bindings: "Bindings",
  settings: "Settings",
};
const create = creation("queue", "CreateQueue");
const edit = editing("ChangeQueue");
const remove = deletion();

export const Queues = () => html`
  <${ListPage}
    name="queues"
    title="Queues"
    columns=${QUEUE_COLUMNS}
    canBeStuck
    actions=${[create]}
    empty="No queues yet."
  />
`;

function Details({ path, queue, tab }) {
  const points = usePoints(path, queue);
  const stats = [
    ["Backlog", count(queue.backlog)],
    ["In flight", count(queue.leased)],
    ...(queue.dead_letters ? [["Dead letters waiting", count(queue.dead_letters), "warning"]] : []),
    ["Consumers", count(queue.consumers)],
    ["Oldest message", duration(queue.oldest_age_ms || null)],
    ["Size", size(queue.size_bytes)],
  ];
  return html`
    <${StuckReasons} reasons=${queue.stuck} />
    <${Failure} error=${queue.detail_error} />
    ${
      queue.dead_letter_missing &&
      html`<${Notice} tone="warning">The dead-letter queue ${queue.settings.dead_letter} does not exist. Create it.<//>`
    }
    ${!queue.denied.redrive && html`<${RedriveProgress} path=${path} />`}
    <${Stats} items=${stats} />
    <${Tabs} path=${path} tabs=${TABS} current=${tab} denied=${queue.denied} />
    ${
      tab === "activity" &&
      html`
        <div class="columns">
          <${RateChart} points=${points} />
          <${Chart} title="Backlog" points=${points} lines=${{ backlog: "Backlog", leased: "In flight" }} />
        </div>
        <${Partitions} partitions=${queue.partitions_detail} />
        <${Tenants} tenants=${queue.tenants} />
        <${Discarded} counts=${queue.discarded} />
      `
    }
    ${tab === "messages" && html`<${MessageBrowser} source=${path} queue=${queue} />`}
    ${tab === "jobs" && html`<${JobList} path=${path} denied=${queue.denied} />`}
    ${tab === "leases" && html`<${Leases} source=${path} />`}
    ${tab === "consumers" && html`<${Consumers} source=${path} />`}
    ${tab === "bindings" && html`<${BindingsTo} path=${path} target=${queue} />`}
    ${tab === "settings" && html`<${Settings} values=${queue.settings} sources=${queue.setting_sources} />`}
  `;
}

/** A binding does not say whether its destination is a queue or a topic, so its link always leads here. */
function RedirectIfTopic({ name }) {
  const { data } = useResource(apiUrl(["topics", name]), { everyMs: 0 }); // No polling.
  useEffect(() => {
    if (data) location.replace(href(["topics", name]));
  }, [data]);
  return null;
}

/** The page of one queue. `path` is ["queues", name]. */
export function Queue({ path, query: { tab = "activity" } }) {
  const resource = useResource(apiUrl(path));
  // Prefer `settings.paused`, which is current. Without a quorum there are no settings, so use the overview's
  // `paused`, which can be a second old.
  const isPaused = resource.data?.settings?.paused ?? resource.data?.paused;
  const actions = [publish, pauseOrResume(isPaused), redrive, edit, purge, undoPurge, remove];
  return html`
    <${ActionHeader}
      title=${path[1]}
      parent=${html`<${Link} to=${["queues"]}>Queues<//>`}
      path=${path}
      target=${resource.data}
      actions=${actions}
    />
    ${resource.error?.code === "not_found" && html`<${RedirectIfTopic} name=${path[1]} />`}
    <${Loaded} resource=${resource}>
      ${(queue) => html`<${Details} path=${path} queue=${queue} tab=${tab} />`}
    <//>
  `;
}
