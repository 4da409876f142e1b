// Undo the purge of a queue, by adding the messages that it had at a checkpoint of the archive.
import { Advice } from "../components/advice.js";
import { Field } from "../components/basics.js";
import { Command } from "../components/command.js";
import { Dialog, FormDialog } from "../components/dialog.js";
import { Failure, Loaded } from "../components/failure.js";
import { act, apiUrl } from "../lib/api.js";
import { time } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { currentRoute, href } from "../lib/router.js";

const OUTLOOK_REFRESH_MS = 10_000;
const NO_ARCHIVE = "No reachable node has an archive, so the console cannot undo a purge.";

/** The archive knows a queue by its name with the namespace. */
function fullName(name) {
  const { namespace } = currentRoute().query;
  return namespace ? `${namespace}.${name}` : name;
}

const purgeKey = (name) => `purged ${fullName(name)}`;

/** Keeps the time of a purge for as long as the browser's tab is open. */
export const rememberPurge = (name, ms) => sessionStorage.setItem(purgeKey(name), ms);
const lastPurgeMs = (name) => Number(sessionStorage.getItem(purgeKey(name)));

/** The value of a datetime-local input. */
const inputTime = (ms) => new Date(ms).toLocaleString("sv").replace(" ", "T");

/** Says, before a purge, whether it could be undone. */
export function UndoOutlook({ path }) {
  const { data, error } = useResource(apiUrl([...path, "undo-outlook"]), { everyMs: OUTLOOK_REFRESH_MS });
  if (error) return html`<${Failure} error=${error} />`;
  return data ? html`<${Advice} ...${data} />` : html`<p class="muted">Looking for an archive…</p>`;
}

/** For an archive that the nodes cannot read. */
function RestoreCommand({ url, name, purgedMs }) {
  const at = purgedMs ? new Date(purgedMs).toISOString() : "TIME";
  return html`
    <p>No reachable node has an archive, but this cluster was archived to ${url}. Run this where that can be read:</p>
    <p><${Command} words=${["restore", url, `--at=${at}`, `--only=${name}`, `--into=${name}`]} /></p>
    <p class="muted">
      ${!purgedMs && "TIME is a time before the purge, such as 15m for 15 minutes ago. "}
      If the archive is encrypted, add <code>--key-file</code>.
    </p>
  `;
}

function RestoreForm({ title, name, purgedMs, oldestMs, onClose }) {
  const shownTime = purgedMs ? inputTime(purgedMs) : "";
  async function send({ at }) {
    // The field has no milliseconds, and is ambiguous when summer time ends.
    const isUnchanged = purgedMs && new Date(at).getTime() === new Date(shownTime).getTime();
    const at_ms = isUnchanged ? purgedMs : new Date(at).getTime();
    await act(apiUrl(["archive", "restores"], { namespace: "" }), { name, new_name: name, at_ms, into_existing: true });
    location.assign(href(["archive"])); // shows the progress and the outcome
  }
  const range = oldestMs ? ` The oldest is of ${time(oldestMs)}.` : "";
  return html`
    <${FormDialog} title=${title} verb="Undo purge" action=${send} onClose=${onClose}>
      <p>
        This adds every message that the queue had at a checkpoint, even one that was consumed since or is still there.
        It overwrites nothing.
      </p>
      <${Field} name="Queue"><input value=${name} readonly /><//>
      <${Field} name="Local time before the purge" hint="Uses the last checkpoint up to then.${range} The audit log has the times of purges.">
        <input name="at" type="datetime-local" step="1" required defaultValue=${shownTime} />
      <//>
      <p class="muted">To undo a second purge within a day, first delete the empty queue ${name}-restored-….</p>
    <//>
  `;
}

function Form({ path, onClose }) {
  const resource = useResource(apiUrl(["archive"]), { everyMs: 0, refreshOn: null });
  const purgedMs = lastPurgeMs(path[1]);
  const name = fullName(path[1]);
  const title = `Undo a purge of ${name}`;
  if (!resource.data && !resource.error) return null;
  const source = resource.data?.source;
  if (source) return html`<${RestoreForm} ...${{ title, name, purgedMs, onClose }} oldestMs=${source.oldest_ms} />`;
  function explain({ archives }) {
    const archive = archives.find(({ role }) => role === "archive"); // `plait backup` can write one that no node has
    if (archive?.checkpoint) return html`<${RestoreCommand} url=${archive.url} name=${name} purgedMs=${purgedMs} />`;
    return html`<p>${NO_ARCHIVE} To undo later ones, start the nodes with <code>--archive URL</code>.</p>`;
  }
  return html`
    <${Dialog} title=${title} onClose=${onClose}>
      <${Loaded} resource=${resource}>${explain}<//>
      <div class="row end"><button onClick=${onClose}>Close</button></div>
    <//>
  `;
}

export const undoPurge = { name: "Undo purge", Form, id: "restore" };
