// The start page: totals, live charts, and the queues and subscriptions that need attention.
import { AdviceList } from "../components/advice.js";
import { Card, Link, Notice, PageHeader, Stats } from "../components/basics.js";
import { Chart, RateChart } from "../components/chart.js";
import { QUEUE_COLUMNS, SUBSCRIPTION_COLUMNS } from "../components/columns.js";
import { Loaded } from "../components/failure.js";
import { Table } from "../components/table.js";
import { apiUrl } from "../lib/api.js";
import { count, rate, size } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { usePoints, useRowRates } from "../lib/series.js";

const TOP_ROWS = 5;
const ADVICE_REFRESH_MS = 5000;

function Health({ totals }) {
  const { missing_nodes: missing, unavailable_partitions: down, under_replicated_partitions: behind } = totals;
  const { mismatched_groups: mismatched } = totals;
  const problems = [
    missing.length && `No response from ${missing.length === 1 ? "node" : "nodes"} ${missing.join(", ")}.`,
    down && `Unavailable partitions: ${count(down)}, so some totals are unknown.`,
    behind && `Under-replicated partitions: ${count(behind)}.`,
    mismatched && `Partitions whose replicas differ: ${count(mismatched)}.`,
  ].filter(Boolean);
  if (!problems.length) return null;
  return html`
    <${Notice} tone=${down || mismatched ? "bad" : "warning"} title="Cluster degraded">
      ${problems.join(" ")} <${Link} to=${["nodes"]}>See the nodes<//>
    <//>
  `;
}

function Largest({ name, title, columns, total }) {
  const resource = useResource(apiUrl([name], { sort: "-backlog", limit: TOP_ROWS }));
  const rows = useRowRates(resource.data);
  const links = html`
    <span class="push" />
    <${Link} to=${[name]} query=${{ sort: "-backlog", stuck: true }}>Stuck<//>
    <${Link} to=${[name]} query=${{ sort: "-backlog" }}>All ${total == null ? "" : count(total)}<//>
  `;
  return html`
    <${Card} title=${title} tools=${links}>
      <${Table}
        columns=${columns}
        rows=${rows}
        complete=${resource.data?.complete}
        empty=${resource.data ? `No ${name} yet.` : (resource.error?.message ?? "Loading…")}
      />
    <//>
  `;
}

function Totals({ totals }) {
  const points = usePoints(["overview"], totals);
  const stats = [
    ["Published", rate(points.at(-1).publish_rate)],
    ["Consumed", rate(points.at(-1).consume_rate)],
    ["Backlog", count(totals.backlog)],
    ["Lag", count(totals.lag)],
    ["Consumers", count(totals.consumers)],
    ["Stored", size(totals.size_bytes)],
    ["Stuck", count(totals.stuck), totals.stuck ? "warning" : null],
  ];
  return html`
    <${Health} totals=${totals} />
    <${Stats} items=${stats} />
    <div class="columns">
      <${RateChart} points=${points} />
      <${Chart} title="Backlog and lag" points=${points} lines=${{ backlog: "Queues", lag: "Subscriptions" }} />
    </div>
    <${Largest} name="queues" title="Queues by backlog" columns=${QUEUE_COLUMNS} total=${totals.queues} />
    <${Largest}
      name="subscriptions"
      title="Subscriptions by lag"
      columns=${SUBSCRIPTION_COLUMNS}
      total=${totals.subscriptions}
    />
  `;
}

export function Overview() {
  const resource = useResource(apiUrl(["overview"]));
  const advised = useResource(apiUrl(["advice"]), { everyMs: ADVICE_REFRESH_MS });
  return html`
    <${PageHeader} title="Overview" />
    <${AdviceList} items=${advised.error ? [] : (advised.data?.advice ?? [])} />
    <${Loaded} resource=${resource}>
      ${(totals) => html`<${Totals} totals=${totals} />`}
    <//>
  `;
}
