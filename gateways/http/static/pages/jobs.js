// The search for a job by its id, and one job.
import { ActionHeader } from "../actions/actions.js";
import { cancelJob, cancelMessage, retryJob, retryMessage } from "../actions/jobs.js";
import { Card, Empty, Facts, Link, PageHeader } from "../components/basics.js";
import { Loaded } from "../components/failure.js";
import { FindJob, JobStatus } from "../components/jobs.js";
import { apiUrl } from "../lib/api.js";
import { count, exactTime } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { Body } from "../messages/bytes.js";

export const Jobs = () => html`
  <${PageHeader} title="Jobs"><${FindJob} /><//>
  <section class="card">
    <${Empty}>
      Enter a job's id, such as images:0:12:9f86d081884c7d65, after choosing its namespace. To list jobs, open a${" "}
      <${Link} to=${["queues"]}>queue<//>'s Jobs tab.
    <//>
  </section>
`;

const optionalTime = (ms) => (ms ? exactTime(ms) : null);
const optionalCode = (text) => (text ? html`<code class="whole">${text}</code>` : null);

const facts = (job) => [
  ["Task", optionalCode(job.task)],
  ["Status", html`<${JobStatus} job=${job} />`],
  ["Progress", optionalCode(job.progress)],
  ["Attempts", count(job.attempts)],
  ["Error", optionalCode(job.error)],
  ["Enqueued", optionalTime(job.enqueued_ms)],
  ["Due", optionalTime(job.due_ms)],
  ["Started", optionalTime(job.started_ms)],
  ["Ended", optionalTime(job.ended_ms)],
  ["Worker", job.worker || null],
];

const Value = ({ title, bytes }) =>
  bytes && html`<${Body} title=${title} bytes=${bytes} fileName="${title.toLowerCase()}.bin" />`;

const Failure = ({ failure: { number, ended_ms, worker, error, traceback } }) => html`
  <div class="row">
    <h3>Attempt ${number}</h3>
    <span class="muted">${[exactTime(ended_ms), worker].filter(Boolean).join(", in ")}</span>
  </div>
  <pre tabindex="0" aria-label="Attempt ${number}">${traceback || error}</pre>
`;

const Details = ({ job }) => html`
  <${Card} title=${job.task ? "Job" : "Message"}>
    <${Facts} items=${facts(job)} />
    <div class="stack padded">
      <${Value} title=${job.task ? "Arguments" : "Body"} bytes=${job.arguments} />
      <${Value} title="Result" bytes=${job.result} />
    </div>
  <//>
  ${
    job.failures.length > 0 &&
    html`
      <${Card} title="Failed attempts">
        <div class="stack padded">
          ${job.failures.toReversed().map((failure) => html`<${Failure} failure=${failure} />`)}
        </div>
      <//>
    `
  }
`;

/** The page of one job. `path` is ["jobs", id], where the id can also be a message's QUEUE:PARTITION:OFFSET. */
export function Job({ path }) {
  const resource = useResource(apiUrl(path));
  const job = resource.data;
  const parent = job
    ? html`<${Link} to=${["queues", job.queue]} query=${{ tab: "jobs" }} />`
    : html`<${Link} to=${["jobs"]}>Jobs<//>`;
  return html`
    <${ActionHeader}
      title=${path[1]}
      parent=${parent}
      path=${path}
      target=${job && { id: path[1], denied: job.denied }}
      actions=${job?.task ? [retryJob, cancelJob] : [retryMessage, cancelMessage]}
    />
    <${Loaded} resource=${resource}>${(job) => html`<${Details} job=${job} />`}<//>
  `;
}
