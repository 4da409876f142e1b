// The nodes of the cluster and the health of their replicas.
// A shard is one of several broker processes on a host, and has its own node id. The catalogue is the cluster's
// replicated metadata. An archive is a continuous backup.
import { AdviceList } from "../components/advice.js";
import { Badge, Card, Notice, PageHeader, Stats } from "../components/basics.js";
import { Comparison } from "../components/comparison.js";
import { Loaded } from "../components/failure.js";
import { Mirrors } from "../components/mirrors.js";
import { Moves } from "../components/moves.js";
import { numberColumn, Table } from "../components/table.js";
import { apiUrl } from "../lib/api.js";
import { count, duration, label, nodeList, plural, size, text } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";

const LAGGING_ROWS_MAX = 100;

// A node is `heard` if it responds. `not_ready` and `slow` have the reasons, if any, for those states.
function state(node) {
  if (!node.heard)
    return html`<${Badge} tone="bad">Unreachable<//>`;
  if (node.not_ready?.length)
    return html`<${Badge} tone="warning">Not ready<//>`;
  if (Object.keys(node.slow ?? {}).length)
    return html`<${Badge} tone="warning">Slow<//>`;
  return html`<${Badge} tone=${node.state === "active" ? "good" : "neutral"}>${label(node.state)}<//>`;
}

const NODE_COLUMNS = [
  { title: "Node", cell: (row) => html`<b>${row.node}</b> ${row.name}` },
  { title: "State", cell: state },
  { title: "Address", cell: (row) => text(row.native) },
  { title: "Rack", cell: (row) => text(row.rack) },
  numberColumn("Leads", "leads"),
  numberColumn("Replicas", "replicas"),
  numberColumn("Memory", "memory_bytes", size),
  numberColumn("Free disk", "disk_free_bytes", size),
  // `seconds &&` passes a missing uptime on as it is.
  numberColumn("Uptime", "uptime_s", (seconds) => duration(seconds && seconds * 1000)),
  { title: "Version", cell: (row) => text(row.version) },
];

function describeShard(shard) {
  const state = "leads" in shard ? `leads ${count(shard.leads)}` : "unreachable";
  return `${shard.shard} is id ${shard.node} (${shard.leaving ? "leaving, " : ""}${state})`;
}

const SHARD_COLUMNS = [
  NODE_COLUMNS[0],
  { title: "Shards", number: true, cell: (row) => count(row.shards.length) },
  { title: "Their node ids", cell: (row) => row.shards.map(describeShard).join(", ") },
];

const LAGGING_COLUMNS = [
  { title: "Partition", cell: (row) => row.partition },
  { title: "Replica", cell: (row) => `node ${row.node}` },
  { title: "Leader", cell: (row) => `node ${row.leader}` },
  { title: "State", cell: (row) => label(row.state ?? "behind") },
  {
    title: "Entries behind",
    number: true,
    cell: (row) => count(row.state === "unreachable" ? null : row.lag_entries),
  },
];

const UNHEALTHY_COLUMNS = [
  { title: "Partition", cell: (row) => row.partition },
  {
    title: "Problem",
    cell: ({ problems }) =>
      html`<${Badge} tone=${problems[0] === "no leader" ? "bad" : "warning"}>${label(problems.join(", "))}<//>`,
  },
  { title: "Replicas on", cell: (row) => nodeList(row.replicas) },
  { title: "In sync on", cell: (row) => nodeList(row.in_sync) },
  numberColumn("Replicas wanted", "wanted"),
];

function archiveState({ late, error, checkpoint }) {
  if (late || error)
    return html`<${Badge} tone=${late ? "bad" : "warning"}>${late ? "Late" : "Problem"}<//>`;
  return html`<${Badge} tone=${checkpoint ? "good" : "neutral"}>${checkpoint ? "Current" : "Starting"}<//>`;
}

const ARCHIVE_COLUMNS = [
  { title: "URL", cell: (row) => row.url },
  { title: "This cluster", cell: (row) => (row.role === "standby" ? "is its standby" : "writes to it") },
  { title: "State", cell: archiveState },
  numberColumn("Checkpoint", "checkpoint"),
  numberColumn("Age", "age_ms", duration),
  numberColumn("Interval", "interval_ms", (interval) => duration(interval || null)), // 0 means that there is none.
];

export const Archives = ({ archives }) =>
  html`<${Card} title="Archives"><${Table} columns=${ARCHIVE_COLUMNS} rows=${archives} /><//>`;

const Unhealthy = ({ status }) => html`
  <${Card} title="Partitions that lack a leader or replicas">
    <${Table} columns=${UNHEALTHY_COLUMNS} rows=${status.unhealthy} />
    <footer>
      ${`${count(status.leaderless)} without a leader, ${count(status.under_replicated)} with too few replicas; `}
      ${`${status.unhealthy.length} listed.`}
    </footer>
  <//>
`;

const Problems = ({ node }) => html`
  ${node.not_ready?.map(
    (reason) => html`<${Notice} tone="warning" title="Node ${node.node} is not ready">${reason}<//>`,
  )}
  ${Object.values(node.slow ?? {}).map(
    (reason) => html`<${Notice} tone="warning" title="Node ${node.node} is set aside as slow">${reason}<//>`,
  )}
  ${Object.entries(node.limits_reached ?? {}).map(
    ([name, cause]) => html`<${Notice} tone="warning" title="Node ${node.node} reached the limit ${name}">${cause}<//>`,
  )}
  ${
    node.fenced > 0 &&
    html`
      <${Notice} tone="bad" title="Node ${node.node}">
        ${plural(node.fenced, "replica")} damaged or failed. See the node's log.
      <//>
    `
  }
`;

const SetupProblems = ({ status }) =>
  status.setup_problems.map(
    ({ nodes, cause, fix }) =>
      html`<${Notice} tone="warning" title="Set-up of ${nodeList(nodes)}">${`${cause}; ${fix}`}<//>`,
  );

function Cluster({ status }) {
  const { nodes, catalogue_leader: leader } = status;
  const total = (field) => nodes.reduce((sum, node) => sum + (node[field] ?? 0), 0);
  const responding = nodes.filter((node) => node.heard).length;
  const lagging = nodes.flatMap((node) =>
    (node.lagging ?? []).map((replica) => ({ ...replica, leader: node.node })),
  );
  const sharded = nodes.filter((node) => node.shards);
  const underReplicated = status.under_replicated;
  const allRespond = responding === nodes.length;
  // Each stat is [label, value, tone]. A count is null, for unknown, if it would be incomplete.
  const stats = [
    ["Nodes responding", `${responding} of ${nodes.length}`, responding < nodes.length ? "bad" : "good"],
    ["Catalogue leader", leader ? `node ${leader}` : "none", leader ? null : "bad"],
    ["Replicas", count(allRespond ? total("replicas") : null)],
    ["Groups without a leader", count(status.leaderless), status.leaderless ? "bad" : null],
    ["Under-replicated groups", count(leader ? underReplicated : null), underReplicated ? "warning" : null],
    ["Failed replicas", count(total("fenced")), total("fenced") ? "bad" : null],
  ];
  return html`
    <${AdviceList} items=${[...status.advice, ...status.comparison.advice]} />
    <${SetupProblems} status=${status} />
    ${nodes.map(
      (node) => html`<${Problems} node=${node} />`,
    )}
    <${Stats} items=${stats} />
    <section class="card list"><${Table} columns=${NODE_COLUMNS} rows=${nodes} /></section>
    ${sharded.length > 0 && html`<${Card} title="Shards"><${Table} columns=${SHARD_COLUMNS} rows=${sharded} /><//>`}
    ${status.archives.length > 0 && html`<${Archives} archives=${status.archives} />`}
    ${status.mirrors.length > 0 && html`<${Mirrors} mirrors=${status.mirrors} />`}
    ${status.unhealthy.length > 0 && html`<${Unhealthy} status=${status} />`}
    ${nodes.length > 1 && html`<${Moves} status=${status} />`}
    ${nodes.length > 1 && html`<${Comparison} comparison=${status.comparison} />`}
    <${Card} title="Replicas that are not in sync">
      <${Table}
        columns=${LAGGING_COLUMNS}
        rows=${lagging.slice(0, LAGGING_ROWS_MAX)}
        complete=${!!leader}
        empty="No leader reports such a replica."
      />
      <footer>This page counts Raft groups: one for each partition, and the broker's internal ones.</footer>
      ${
        lagging.length > LAGGING_ROWS_MAX &&
        html`<footer>${LAGGING_ROWS_MAX} of ${count(lagging.length)}</footer>`
      }
    <//>
  `;
}

export function Nodes() {
  const resource = useResource(apiUrl(["nodes"]));
  return html`
    <${PageHeader} title="Nodes">
      ${resource.data && html`<span class="muted">Cluster ${resource.data.cluster_id}</span>`}
    <//>
    <${Loaded} resource=${resource}>
      ${(status) => html`<${Cluster} status=${status} />`}
    <//>
  `;
}
