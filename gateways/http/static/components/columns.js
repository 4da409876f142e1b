// Columns that several tables share.
import { duration, label, rate, size } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Link } from "./basics.js";
import { Status } from "./status.js";
import { numberColumn } from "./table.js";

export const SUBSCRIPTION_KINDS = {
  shared: "Shared",
  stream: "Stream or group",
  redis: "Redis group",
};

export const nameColumn = (list) => ({
  title: "Name",
  sort: "name",
  cell: (row) => html`<${Link} to=${[list, row.name]} />`,
});
export const topicColumn = {
  title: "Topic",
  sort: "topic",
  cell: (row) => html`<${Link} to=${["topics", row.topic]} />`,
};
export const statusColumn = {
  title: "Status",
  style: "wrap",
  cell: (row) => html`<${Status} of=${row} />`,
};
export const publishRateColumn = { title: "Published", number: true, cell: (row) => rate(row.publish_rate) };
export const consumeRateColumn = { title: "Consumed", number: true, cell: (row) => rate(row.consume_rate) };
const oldestColumn = numberColumn("Oldest", "oldest_age_ms", (ms) => duration(ms || null));

export const QUEUE_COLUMNS = [
  nameColumn("queues"),
  statusColumn,
  numberColumn("Backlog", "backlog"),
  numberColumn("In flight", "leased"),
  numberColumn("Consumers", "consumers"),
  publishRateColumn,
  consumeRateColumn,
  oldestColumn,
  numberColumn("Size", "size_bytes", size),
];

export const SUBSCRIPTION_COLUMNS = [
  {
    title: "Name",
    sort: "name",
    cell: (row) => html`
      <${Link} to=${["topics", row.topic, "subscriptions", row.name]} query=${{ kind: row.kind }} />
    `,
  },
  topicColumn,
  { title: "Kind", sort: "kind", cell: (row) => SUBSCRIPTION_KINDS[row.kind] ?? label(row.kind) },
  statusColumn,
  numberColumn("Lag", "backlog"),
  numberColumn("In flight", "leased"),
  numberColumn("Consumers", "consumers"),
  consumeRateColumn,
  oldestColumn,
];
