// Cancel or retry one job or message. The target's `id` is a job's id, or a message's QUEUE:PARTITION:OFFSET.
import { FormDialog } from "../components/dialog.js";
import { act } from "../lib/api.js";
import { html } from "../lib/preact.js";

function action({ id, name, endpoint, noun, destructive, explanation }) {
  function Form({ target, onDone, onClose }) {
    async function send() {
      const { effect, summary } = await act(["jobs", target.id, endpoint]);
      onDone(summary, ["none", "notified"].includes(effect) ? "warning" : "good");
    }
    return html`
      <${FormDialog}
        title="${name} ${target.id}?"
        verb="${name} ${noun}"
        dismiss="Back"
        destructive=${destructive}
        action=${send}
        onClose=${onClose}
      >
        <p>${explanation}</p>
      <//>
    `;
  }
  return { id, name, Form, destructive };
}

const CANCEL = { id: "cancel", name: "Cancel", endpoint: "cancel", destructive: true };
const RETRY = { id: "retry", name: "Retry", endpoint: "retry" };

export const cancelJob = action({
  ...CANCEL,
  noun: "job",
  explanation: "A job that has not started never runs. A running job is told to stop, but may still finish.",
});
export const retryJob = action({
  ...RETRY,
  noun: "job",
  explanation: "A failed, cancelled or expired job runs again. A delayed job runs now.",
});
export const cancelMessage = action({
  ...CANCEL,
  noun: "message",
  explanation: "This deletes the message. A consumer that holds it is told to stop, but may still finish it.",
});
export const retryMessage = action({
  ...RETRY,
  id: "redrive", // A dead letter needs the right to write to its source, not to this queue.
  noun: "message",
  explanation: "A dead letter returns to its source. A delayed message is delivered now.",
});
