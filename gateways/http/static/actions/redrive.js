// Move dead letters back to their source, and show the progress.
import { Field, Notice } from "../components/basics.js";
import { FormDialog } from "../components/dialog.js";
import { Failure } from "../components/failure.js";
import { act, apiUrl } from "../lib/api.js";
import { count, plural } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { useResource, useSubmit } from "../lib/requests.js";

function Form({ path, target, onClose }) {
  const start = ({ to, limit }) =>
    act([...path, "redrive"], { to: to || undefined, limit: limit ? Number(limit) : undefined });
  return html`
    <${FormDialog} title="Redrive ${target.name}?" verb="Redrive" action=${start} onClose=${onClose}>
      <p>
        This moves messages out of ${target.name}, which holds ${count(target.backlog)}, so that they are delivered
        again.
      </p>
      <div class="fields">
        <${Field} name="Target queue" hint="Empty: each message's source"><input name="to" /><//>
        <${Field} name="Limit" hint="Empty: all messages"><input name="limit" type="number" min="1" /><//>
      </div>
    <//>
  `;
}

export const redrive = { name: "Redrive", Form, id: "redrive" };

const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);

/** The state of the queue's latest redrive, if it has had one. */
export function RedriveProgress({ path }) {
  const { data } = useResource(apiUrl([...path, "redrive"]));
  const stop = useSubmit(() => act([...path, "redrive"], {}, "DELETE"));
  const partitions = data?.partitions ?? [];
  // The queue's state is the first of these that any partition has.
  const state = ["running", "stopped", "done"].find((name) => partitions.some((each) => each.state === name));
  if (!state) return null;
  // `each.left` counts the messages yet to be picked up, and `each.waiting` those on their way, by destination.
  const left = sum(partitions.flatMap((each) => [each.left ?? 0, ...Object.values(each.waiting ?? {})]));
  // `each.stayed` counts the messages that could not be moved, by reason. Sum them as [reason, count] pairs.
  const reasons = new Set(partitions.flatMap((each) => Object.keys(each.stayed ?? {})));
  const stayed = [...reasons].map((why) => [why, sum(partitions.map((each) => each.stayed?.[why] ?? 0))]);
  const sentences = [
    `Moved ${plural(sum(partitions.map((each) => each.moved ?? 0)), "message")}.`,
    state === "running" && `${count(left)} left.`,
    ...stayed.map(([why, number]) => `${count(number)} stayed (${why}).`),
    ...new Set(partitions.map((each) => each.problem)),
  ];
  const summary = sentences.filter(Boolean).join(" ");
  return html`
    <${Notice} tone=${stayed.length ? "warning" : "neutral"}>
      <form class="row" onSubmit=${stop.submit}>
        <span>
          <strong>${state === "running" ? "Redrive" : "Last redrive"} ${state}:</strong> ${summary}
        </span>
        ${state === "running" && html`<button class="action push" disabled=${stop.busy}>Stop</button>`}
      </form>
    <//>
    <${Failure} error=${stop.error} />
  `;
}
