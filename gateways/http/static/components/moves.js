// What the cluster moves by itself: leaders and replicas.
import { duration, nodeList, plural } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Card } from "./basics.js";
import { numberColumn, Table } from "./table.js";

// What to do about the node that a leader has left, by the move's reason. Other moves are routine.
const NEXT_STEPS = {
  low_disk: (node) => `Free or add disk space on ${node}.`,
  broken_link: (node) => `Check the network between ${node} and its peers.`,
  slow_host: (node) => `Check the disk, CPU and network of ${node}.`,
  stale_catalogue: (node) => `If this repeats, check that ${node} reaches the catalogue's leader.`,
  mismatch: () => "See the notice on differing replicas above.",
};

const nextStep = ({ reason, from_node }) => NEXT_STEPS[reason]?.(`node ${from_node}`) ?? "None needed.";

const LEADER_MOVE_COLUMNS = [
  { title: "Partition", cell: (row) => row.partition },
  { title: "From", cell: (row) => `node ${row.from_node}` },
  { title: "To", cell: (row) => `node ${row.to_node}` },
  { title: "Reason", style: "wrap", cell: (row) => `${row.reason}: ${row.why}` },
  numberColumn("Age", "age_ms", duration),
  { title: "Next step", style: "wrap", cell: nextStep },
];

const MOVE_COLUMNS = [
  { title: "Partition", cell: (row) => row.partition },
  { title: "Leaves", cell: (row) => nodeList(row.leaves) },
  { title: "Will be on", cell: (row) => nodeList(row.replicas) },
  { title: "Reason", cell: (row) => row.why && `${row.reason}: ${row.why}` },
];

export const Moves = ({ status }) => html`
  ${
    status.moving > 0 &&
    html`
      <${Card} title="Moving partitions">
        <${Table} columns=${MOVE_COLUMNS} rows=${status.moves} />
        <footer>${`${plural(status.moving, "partition")} moving now; ${status.moves.length} listed.`}</footer>
      <//>
    `
  }
  <${Card} title="Recent leader moves">
    <${Table} columns=${LEADER_MOVE_COLUMNS} rows=${status.leader_moves} empty="No node reports one in the last hour." />
  <//>
`;
