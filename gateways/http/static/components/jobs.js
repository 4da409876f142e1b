// A queue's list of jobs, and the search for one job.
import { useActions } from "../actions/actions.js";
import { cancelJob, retryJob } from "../actions/jobs.js";
import { apiUrl, DATA_CHANGED } from "../lib/api.js";
import { label, time } from "../lib/format.js";
import { html, useState } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { currentRoute, href, setQuery } from "../lib/router.js";
import { Badge, Card, Link } from "./basics.js";
import { Loaded } from "./failure.js";
import { numberColumn, Table } from "./table.js";

const PAGE_JOBS = 50;
const TONES = {
  scheduled: "neutral",
  waiting: "neutral",
  running: "good",
  retrying: "warning",
  done: "good",
  failed: "bad",
  cancelled: "neutral",
  expired: "warning",
};

export function JobStatus({ job }) {
  const note = job.is_cancelling ? ", told to stop" : job.awaits_batch ? ", waits for its batch" : "";
  return html`<${Badge} tone=${TONES[job.status]}>${label(job.status) + note}<//>`;
}

const COLUMNS = [
  { title: "Job", cell: (job) => html`<${Link} to=${["jobs", job.id]}>${`${job.partition}:${job.offset}`}<//>` },
  { title: "Task", style: "wrap", cell: (job) => job.task },
  { title: "Status", cell: (job) => html`<${JobStatus} job=${job} />` },
  numberColumn("Attempts", "attempts"),
  { title: "Enqueued", cell: (job) => time(job.enqueued_ms) },
  {
    title: "Error",
    style: "shrink",
    cell: ({ error }) => error && html`<code class="message-error" title=${error}>${error}</code>`,
  },
];

export function FindJob() {
  function open(event) {
    event.preventDefault();
    location.assign(href(["jobs", event.target.elements.job.value.trim()]));
  }
  return html`
    <form class="row" role="search" aria-label="Find a job" onSubmit=${open}>
      <input type="search" name="job" aria-label="Job id" placeholder="Job id (press /)" size="36" required />
      <button>Find</button>
    </form>
  `;
}

function Filters({ task, status }) {
  function filter(event) {
    event.preventDefault();
    setQuery(Object.fromEntries(new FormData(event.target)));
    dispatchEvent(new Event(DATA_CHANGED)); // so that unchanged filters search again
  }
  const option = (each) => html`<option value=${each} selected=${each === status}>${label(each)}</option>`;
  return html`
    <form class="row padded" role="search" aria-label="Filter jobs" onSubmit=${filter}>
      <input key=${task} name="task" aria-label="Task" placeholder="Task's full name" size="30" defaultValue=${task} />
      <select name="status" aria-label="Status" onChange=${({ target }) => target.form.requestSubmit()}>
        <option value="" selected=${!status}>Any status</option>
        ${Object.keys(TONES).map(option)}
      </select>
      <button class="primary">Filter</button>
    </form>
  `;
}

function Page({ url, columns, isFiltered, everyMs, cursors, turnTo }) {
  const resource = useResource(url, { everyMs });
  const emptyText = ({ after }) => {
    if (after) return "No matches so far.";
    if (cursors.length) return "No more jobs.";
    return isFiltered ? "No jobs match." : "No jobs. A job is a message that names a task.";
  };
  return html`
    <${Loaded} resource=${resource}>
      ${(page) => html`
        <${Table} columns=${columns} rows=${page.jobs} empty=${emptyText(page)} />
        <footer class="row">
          <span>Oldest first in each partition.</span>
          <button class="push" disabled=${!cursors.length} onClick=${() => turnTo(cursors.slice(0, -1))}>Previous</button>
          <button disabled=${!page.after} onClick=${() => turnTo([...cursors, page.after])}>
            ${page.after && !page.jobs.length ? "Keep searching" : "Next"}
          </button>
        </footer>
      `}
    <//>
  `;
}

/** `path` is ["queues", name]. */
export function JobList({ path, denied }) {
  const { task = "", status = "" } = currentRoute().query;
  const { column, outlet } = useActions();
  const urlOf = (after) => apiUrl([...path, "jobs"], { task, status, after, limit: PAGE_JOBS });
  // `cursors` has the start of each page after the first, up to the one that is shown. Changing a filter resets it.
  const [paging, setPaging] = useState({});
  const cursors = paging.firstUrl === urlOf() ? paging.cursors : [];
  const url = urlOf(cursors.at(-1));
  // A search for a task reads every job that it passes, which is too much work to repeat by a timer.
  const everyMs = task ? 0 : undefined;
  return html`
    ${outlet}
    <${Card} title="Jobs" tools=${html`<div class="push"><${FindJob} /></div>`}>
      <${Filters} task=${task} status=${status} />
      <${Page}
        key=${url}
        ...${{ url, everyMs, cursors }}
        columns=${[...COLUMNS, column([retryJob, cancelJob], ["jobs"], ["id"], denied)]}
        isFiltered=${Boolean(task || status)}
        turnTo=${(cursors) => setPaging({ firstUrl: urlOf(), cursors })}
      />
    <//>
  `;
}
