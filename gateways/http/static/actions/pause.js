// Pause and resume the deliveries of a queue or shared subscription.
import { FormDialog } from "../components/dialog.js";
import { actAndAwaitFigures } from "../lib/api.js";
import { html } from "../lib/preact.js";
import { report } from "./configure.js";

function action(name, endpoint, effect, result) {
  function Form({ path, target, onDone, onClose }) {
    async function send() {
      const response = await actAndAwaitFigures([...path, endpoint]);
      const state = response.paused ? "Deliveries are still paused:" : "Deliveries are not paused:";
      const hasEffect = response.paused === (endpoint === "pause");
      report(onDone, result, response, hasEffect ? undefined : state);
    }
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
