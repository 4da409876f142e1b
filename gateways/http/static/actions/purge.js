// Delete the messages of a queue, or skip those of a shared subscription.
import { Loss } from "../components/advice.js";
import { actAndAwaitFigures, apiUrl } from "../lib/api.js";
import { plural } from "../lib/format.js";
import { html, useState } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { TypeToConfirm } from "./confirm.js";
import { rememberPurge, UndoOutlook, undoPurge } from "./undo.js";

function Form({ path, target, onDone, onClose }) {
  const isQueue = path[0] === "queues";
  const [leased, setLeased] = useState(undefined); // true, or left out of the requests
  const previewUrl = apiUrl([...path, "purge-preview"], { leased });
  const preview = useResource(previewUrl);
  async function send() {
    if (!preview.data || preview.url !== previewUrl) throw new Error("Wait until the messages have been counted.");
    // With `before`, messages that came after the count on display stay.
    const body = { leased, before: preview.data.before };
    const { purged, started_ms } = await actAndAwaitFigures([...path, "purge"], body);
    const canUndo = isQueue && purged > 0;
    if (canUndo) rememberPurge(path[1], started_ms);
    onDone(`Purged ${plural(purged, "message")}.`, "good", canUndo && { action: undoPurge, path, target });
  }
  return html`
    <${TypeToConfirm} verb="Purge" name=${target.name} action=${send} onClose=${onClose}>
      <${Loss} resource=${preview} />
      ${
        isQueue &&
        html`
          <${UndoOutlook} path=${path} />
          <label class="inline">
            <input type="checkbox" onChange=${(event) => setLeased(event.target.checked || undefined)} />
            Also delete messages in flight
          </label>
        `
      }
    <//>
  `;
}

export const purge = { name: "Purge", Form, id: "purge", destructive: true };
