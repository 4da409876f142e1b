// Reset the offsets of a consumer group. The first submission previews them, and the second commits them.
import { Field, Notice } from "../components/basics.js";
import { Dialog } from "../components/dialog.js";
import { Failure } from "../components/failure.js";
import { numberColumn, Table } from "../components/table.js";
import { actAndAwaitFigures, apiUrl, request } from "../lib/api.js";
import { count, label, plural } from "../lib/format.js";
import { html, useState } from "../lib/preact.js";
import { useSubmit } from "../lib/requests.js";

// For each "Reset to" choice, the attributes of the input that it needs, or null if it needs none.
const VALUES = {
  earliest: null,
  latest: null,
  time: { name: "Local time", type: "datetime-local", step: 1 },
  offset: { name: "Offset", type: "number", min: 0 },
  shift: { name: "Shift", type: "number", placeholder: "-10 goes back" },
};
const COLUMNS = [
  { title: "Topic", style: "wrap", cell: (row) => row.topic },
  numberColumn("Partition", "partition"),
  numberColumn("Committed", "committed", (offset) => (offset == null ? "none" : count(offset))),
  numberColumn("New offset", "offset"),
  numberColumn("New lag", "lag"),
];

function requestBody({ to, value, topic, partitions }) {
  if (!/^[\d\s,]*$/.test(partitions)) throw new Error("List the partitions as numbers, such as 0, 2.");
  const number = to === "time" ? new Date(value).getTime() : Number(value);
  // "earliest" and "latest" have no input, so `value` stays undefined for them.
  return { to, topic, value: value && number, partitions: partitions.match(/\d+/g)?.map(Number) };
}

function Preview({ rows }) {
  // How far each partition's offset moves: forward if positive. A partition without a commit counts as 0.
  const shifts = rows.map(({ committed, offset }) => offset - (committed ?? offset));
  const skipped = shifts.reduce((sum, shift) => sum + Math.max(0, shift), 0);
  const reread = shifts.reduce((sum, shift) => sum + Math.max(0, -shift), 0);
  const fresh = rows.filter(({ committed }) => committed == null);
  const freshLag = fresh.reduce((sum, { lag }) => sum + lag, 0);
  return html`
    <div class="card list"><${Table} columns=${COLUMNS} rows=${rows} empty="This group has no offsets." /></div>
    <p>The group will skip ${plural(skipped, "message")} and read ${count(reread)} again.</p>
    ${
      fresh.length > 0 &&
      html`<p>It will also read ${plural(freshLag, "message")} in ${plural(fresh.length, "partition")} without a commit.</p>`
    }
  `;
}

function Form({ path, target, onDone, onClose }) {
  const [to, setTo] = useState("earliest");
  const [preview, setPreview] = useState(null);
  // Counts changes to the form, so that a preview is discarded if the form changed while it was being fetched.
  // The object is changed in place, so that the handler sees the current count after its `await`.
  const [edits] = useState({ count: 0 });
  const { submit, busy, error } = useSubmit(async (fields) => {
    const endpoint = [...path, "reset-offsets"];
    if (preview) {
      const offsets = preview.map(({ topic, partition, offset }) => ({ topic, partition, offset }));
      // Commit exactly the previewed offsets. A choice such as "latest" could give other ones by now.
      await actAndAwaitFigures(endpoint, { to: "offsets", offsets });
      onDone(`Reset the offsets of ${plural(offsets.length, "partition")}.`);
      return onClose();
    }
    const before = edits.count;
    const { offsets } = await request("POST", apiUrl(endpoint), { ...requestBody(fields), dry_run: true });
    if (edits.count === before) setPreview(offsets);
  });
  function onInput({ target: input }) {
    edits.count++;
    setPreview(null);
    if (input.name === "to") setTo(input.value);
  }
  const value = VALUES[to];
  return html`
    <${Dialog} title="Reset the offsets of ${target.name}" wide onClose=${onClose}>
      <form class="stack" onSubmit=${submit} onInput=${onInput}>
        ${
          target.members > 0 &&
          html`
            <${Notice} tone="warning">
              This group has ${plural(target.members, "member")}. You can preview a reset, but must stop them first.
            <//>
          `
        }
        <div class="form">
          <${Field} name="Topic">
            <select name="topic">
              <option value="">All</option>
              ${target.topics.map((name) => html`<option value=${name}>${name}</option>`)}
            </select>
          <//>
          <${Field} name="Partitions"><input name="partitions" placeholder="All" /><//>
          <${Field} name="Reset to">
            <select name="to">
              ${Object.keys(VALUES).map((each) => html`<option value=${each}>${label(each)}</option>`)}
            </select>
          <//>
          ${value && html`<${Field} key=${to} name=${value.name}><input ...${value} name="value" required /><//>`}
        </div>
        ${preview && html`<${Preview} rows=${preview} />`}
        <footer class="stack">
          <${Failure} error=${error} />
          <div class="row end">
            <button type="button" onClick=${onClose}>Cancel</button>
            <button class="primary ${preview ? "bad" : ""}" disabled=${busy}>${preview ? "Reset" : "Preview"}</button>
          </div>
        </footer>
      </form>
    <//>
  `;
}

export const resetOffsets = { name: "Reset offsets", Form, id: "reset" };
