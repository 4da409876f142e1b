// The continuous backup, and restores of a queue or topic from it.
import { useActions } from "../actions/actions.js";
import { Badge, Card, Field, Link, Notice, PageHeader, Stats } from "../components/basics.js";
import { FormDialog } from "../components/dialog.js";
import { Failure, Loaded } from "../components/failure.js";
import { Table } from "../components/table.js";
import { act, apiUrl } from "../lib/api.js";
import { duration, label, plural, time } from "../lib/format.js";
import { html, useState } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { Archives } from "./nodes.js";

const ROWS_MAX = 100;
const NO_ARCHIVE = "No reachable node has an archive. Start the nodes with --archive URL.";
const UTC_TIME = /\d{4}-\d\d-\d\dT[\d:.]+Z/g;
const TONES = { done: "good", failed: "bad" };

/** The checkpoint that the form's fields choose. */
const checkpointOf = ({ at, checkpoint }) => ({
  at_ms: at ? new Date(at).getTime() : null,
  checkpoint: checkpoint ? Number(checkpoint) : undefined,
});

/** Suggests the names in the checkpoint that `fields` choose. */
function NameField({ fields }) {
  const url = apiUrl(["archive", "names"], { q: fields.name, ...checkpointOf(fields) });
  const { data, error } = useResource(url, { everyMs: 0, refreshOn: null });
  const found = data && `Checkpoint ${data.checkpoint} has ${plural(data.total, "such name")}.`;
  return html`
    <${Field} name="Name in the archive" hint="With its namespace, as in shop.orders. ${error?.message ?? found ?? ""}">
      <input name="name" list="archived-names" autocomplete="off" required />
    <//>
    <datalist id="archived-names">${data?.names.map((name) => html`<option value=${name} />`)}</datalist>
  `;
}

function Restore({ path, target: { oldest_ms }, onClose }) {
  const [fields, setFields] = useState({});
  const remember = ({ target }) => setFields(Object.fromEntries(new FormData(target.form)));
  const send = ({ name, new_name, into_existing, ...rest }) =>
    act([...path, "restores"], { name, new_name, ...checkpointOf(rest), into_existing: into_existing && true });
  const range = oldest_ms ? ` The oldest is of ${time(oldest_ms)}.` : "";
  return html`
    <${FormDialog} title="Restore a queue or topic" verb="Restore" action=${send} onClose=${onClose}>
      <p>This overwrites nothing. Messages consumed since the checkpoint come back too.</p>
      <div class="stack" onChange=${remember}>
        <${NameField} fields=${fields} />
        <${Field} name="Restore as" hint="With its namespace"><input name="new_name" required /><//>
        <label class="inline">
          <input type="checkbox" name="into_existing" />
          That queue exists: add the messages to it, to undo a purge
        </label>
        <${Field} name="Local time" hint="Uses the last checkpoint up to then. Empty: the latest.${range}">
          <input name="at" type="datetime-local" step="1" />
        <//>
        <${Field} name="Checkpoint number" hint="In place of a time"><input name="checkpoint" type="number" min="1" /><//>
      </div>
    <//>
  `;
}

function Resume({ path, target: { name }, onClose }) {
  const send = () => act([...path, "resume-expiry"], { name });
  return html`
    <${FormDialog} title="Resume expiry in ${name}?" verb="Resume expiry" destructive action=${send} onClose=${onClose}>
      <p>Restored messages keep their original times. Those past their TTL or retention expire at once.</p>
    <//>
  `;
}

// The name includes its namespace, so the link clears the selected one. A topic's name redirects to its page.
const queueLink = (name) => html`<${Link} to=${["queues", name]} query=${{ namespace: "" }} />`;

function outcome({ state, step, percent, messages, checkpoint_ms, warnings, error }) {
  if (state === "running") return html`<label>${label(step)}<progress max="100" value=${percent} /></label>`;
  const errorInLocalTime = error.replace(UTC_TIME, (found) => time(Date.parse(found)));
  if (errorInLocalTime) return errorInLocalTime;
  return [`${plural(messages, "message")} as of ${time(checkpoint_ms)}`, ...warnings].join("; ");
}

const NAME = { title: "Name", cell: (row) => queueLink(row.name) };
const COLUMNS = [
  { title: "Started", cell: (row) => time(row.started_ms) },
  { title: "Name", style: "wrap", cell: (row) => row.request.name },
  {
    title: "As",
    style: "wrap",
    cell: ({ state, request: { new_name } }) => (state === "done" ? queueLink(new_name) : new_name),
  },
  { title: "State", cell: ({ state }) => html`<${Badge} tone=${TONES[state]}>${label(state)}<//>` },
  { title: "Result", style: "wrap", cell: outcome },
];

const Names = ({ title, names, columns, children }) =>
  names?.length > 0 &&
  html`
    <${Card} title=${title}>
      <${Table} columns=${columns} rows=${names.slice(0, ROWS_MAX).map((name) => ({ name }))} />
      <footer>${names.length > ROWS_MAX && `${ROWS_MAX} of ${names.length}. `}${children}</footer>
    <//>
  `;

/** The archive that restores read from. `archives` has the status of each archive that the nodes write to. */
function Source({ source: { url, oldest_ms, keep_ms, restores, error }, archives }) {
  const own = archives.find((each) => each.url === url);
  const stats = [
    ["Last checkpoint", own?.checkpoint ? `${duration(own.age_ms)} ago` : "None yet", own?.late ? "bad" : null],
    ["Goes back", duration(oldest_ms && Date.now() - oldest_ms)],
    ["Kept for", duration(keep_ms)],
  ];
  return html`
    <${Failure} error=${error && { error }} />
    <${Stats} items=${stats} />
    <${Card} title="Restores"><${Table} columns=${COLUMNS} rows=${restores} empty="None since the nodes started." /><//>
  `;
}

export function Archive({ path }) {
  const resource = useResource(apiUrl(path));
  const { button, column, outlet } = useActions(); // `outlet` shows the open dialog and the last result.
  // The Restore button acts on `target`. Without an archive, a stand-in disables the button and says why.
  const target = resource.data && (resource.data.source ?? { denied: { restore: NO_ARCHIVE } });
  // A table column with a "Resume expiry" button in each row. The field "name" identifies a row.
  const resume = column([{ name: "Resume expiry", Form: Resume }], path, ["name"]);
  return html`
    <${PageHeader} title="Archive">
      ${target && button({ id: "restore", name: "Restore", Form: Restore }, path, target, "primary")}
    <//>
    ${outlet}
    <${Loaded} resource=${resource}>
      ${(found) => html`
        <${Failure} error=${found.detail_error} />
        ${found.source ? html`<${Source} ...${found} />` : html`<${Notice} tone="neutral">${NO_ARCHIVE}<//>`}
        <${Names} title="Not yet complete" names=${found.loading} columns=${[NAME]}>
          If a restore was interrupted, repeat it to continue, or delete its queue or topic.
        <//>
        <${Names} title="Expiry is paused" names=${found.expiry_paused} columns=${[NAME, resume]}>
          No message expires here, not even a new one, until you resume expiry.
        <//>
        ${found.archives.map(({ url, error }) => error && html`<${Notice} tone="warning" title=${url}>${error}<//>`)}
        ${found.archives.length > 0 && html`<${Archives} archives=${found.archives} />`}
      `}
    <//>
  `;
}
