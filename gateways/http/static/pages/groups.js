// The list of native and Kafka consumer groups, and one group.
import { ActionHeader } from "../actions/actions.js";
import { deletion } from "../actions/confirm.js";
import { resetOffsets } from "../actions/reset.js";
import { Card, Link, Stats } from "../components/basics.js";
import { Chart } from "../components/chart.js";
import { nameColumn, topicColumn } from "../components/columns.js";
import { Failure, Loaded } from "../components/failure.js";
import { ListPage } from "../components/list.js";
import { Status, StuckReasons } from "../components/status.js";
import { numberColumn, Table } from "../components/table.js";
import { apiUrl } from "../lib/api.js";
import { count, plural, protocol, text, time } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { usePoints } from "../lib/series.js";

const COLUMNS = [
  nameColumn("groups"),
  { title: "Status", style: "wrap", cell: (row) => html`<${Status} of=${{ ...row, backlog: row.lag }} />` },
  { title: "Protocol", sort: "protocol", cell: (row) => protocol(row.protocol) },
  { title: "State", sort: "state", cell: (row) => text(row.state) },
  { title: "Topics", cell: (row) => text(row.topics.join(", ")) },
  numberColumn("Members", "members"),
  numberColumn("Lag", "lag"),
];

const assignment = (row) =>
  Object.entries(row.assignment).map(([topic, partitions]) => `${topic}: ${partitions.join(", ")}`);

const MEMBER_COLUMNS = [
  { title: "Member", style: "wrap", cell: (row) => row.member },
  { title: "Client", style: "wrap", cell: (row) => text(row.client) },
  { title: "Partitions", style: "wrap", cell: (row) => text(assignment(row).join("; ")) },
  { title: "Joined", cell: (row) => time(row.joined_ms || null) },
];

const OFFSET_COLUMNS = [
  topicColumn,
  { title: "Partition", cell: (row) => row.partition },
  numberColumn("Committed offset", "committed", (offset) => (offset == null ? "none" : count(offset))),
  numberColumn("End offset", "end"),
  numberColumn("Lag", "lag"),
];

const ACTIONS = [
  resetOffsets,
  deletion({
    loses: ({ offsets }) =>
      `This deletes the group's offsets in ${plural(offsets.length, "partition")}. Its members must have left.`,
  }),
];

export const Groups = () => html`
  <${ListPage}
    name="groups"
    title="Consumer groups"
    canBeStuck
    columns=${COLUMNS}
    empty="No consumer groups yet. Redis groups are listed under Subscriptions."
  />
`;

function Details({ path, group }) {
  const points = usePoints(path, group);
  const stats = [
    ["Lag", count(group.lag)],
    ["Members", count(group.members)],
    ["State", text(group.state)],
    ["Protocol", protocol(group.protocol)],
  ];
  return html`
    <${Failure} error=${group.detail_error} />
    <${StuckReasons} reasons=${group.stuck} />
    <${Stats} items=${stats} />
    <${Chart} title="Lag" points=${points} lines=${{ lag: "Lag" }} />
    ${
      group.members_detail &&
      html`
        <${Card} title="Members">
          <${Table} columns=${MEMBER_COLUMNS} rows=${group.members_detail} empty="This group has no members." />
        <//>
      `
    }
    <${Card} title="Offsets">
      <${Table} columns=${OFFSET_COLUMNS} rows=${group.offsets} empty="No committed offsets." />
    <//>
  `;
}

// `path` is ["groups", the group's name].
export function Group({ path }) {
  const resource = useResource(apiUrl(path));
  return html`
    <${ActionHeader}
      path=${path}
      target=${resource.data}
      actions=${ACTIONS}
      title=${path[1]}
      parent=${html`<${Link} to=${["groups"]}>Consumer groups<//>`}
    />
    <${Loaded} resource=${resource}>
      ${(group) => html`<${Details} path=${path} group=${group} />`}
    <//>
  `;
}
