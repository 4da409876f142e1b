// Pause and resume the deliveries of a queue or shared subscription.
import { FormDialog } from "../components/dialog.js";
import { actAndAwaitFigures } from "../lib/api.js";
import { html } from "../lib/preact.js";

function action(name, endpoint, effect, result) {
  function Form({ path, target, onDone, onClose }) {
    const send = () => actAndAwaitFigures([...path, endpoint]).then(() => onDone(result));
    return html`
      <${FormDialog} title="${name} ${target.name}?" verb=${name} action=${send} onClose=${onClose}>
        <p>${effect}</p>
      <//>
    `;
  }
  return { name, Form, id: "pause" };
}

const pause = action(
  "Pause",
  "pause",
  "Consumers get no new messages. Publishing continues.",
  "Deliveries are paused.",
);
const resume = action("Resume", "resume", "Consumers get messages again.", "Deliveries have resumed.");

export const pauseOrResume = (isPaused) => (isPaused ? resume : pause);
