// The result of the last comparison of replicas.
import { count, duration, plural } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Card } from "./basics.js";
import { Command } from "./command.js";
import { Table } from "./table.js";

const UNKNOWN_COLUMNS = [
  { title: "Not compared", cell: (row) => row.partition },
  { title: "Reason", cell: (row) => row.reason },
];

function summary(last) {
  if (!last) return "The replicas have not been compared yet.";
  const counts = [
    `${plural(last.equal, "Raft group")} equal`,
    last.different && `${count(last.different)} different`,
    last.unknown && `${count(last.unknown)} not compared`,
    last.unreplicated && `${count(last.unreplicated)} with one replica`,
  ];
  return `Last compared ${duration(last.age_ms)} ago: ${counts.filter(Boolean).join(", ")}.`;
}

export const Comparison = ({ comparison: { last } }) => html`
  <${Card} title="Comparison of replicas">
    ${last?.unknown > 0 && html`<${Table} columns=${UNKNOWN_COLUMNS} rows=${last.unknown_groups} />`}
    <footer>
      ${summary(last)}
      ${last?.unknown > 0 && html` Remove the listed causes, and run <${Command} words=${["cluster", "compare"]} />.`}
    </footer>
  <//>
`;
