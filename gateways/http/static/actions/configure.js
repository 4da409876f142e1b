// Create an object, and change the settings of a queue, topic or subscription.
import { Link } from "../components/basics.js";
import { SchemaDialog } from "../components/form.js";
import { act, actAndAwaitFigures, apiUrl, request } from "../lib/api.js";
import { html } from "../lib/preact.js";

/** Show `text` for a request that had its full effect. Otherwise show `opening` and the broker's warnings. */
export function report(onDone, text, { warnings = [] }, opening = html`${text} Note:`) {
  if (warnings.length) onDone(html`${opening} ${warnings.join("; ")}.`, "warning");
  else onDone(text);
}

/**
 * Returns the action that creates a `noun`. `type` names the request's schema. The request goes to the page's path
 * followed by `list`: a topic's page, for example, passes ["subscriptions"] to create a subscription.
 */
export function creation(noun, type, { list = [] } = {}) {
  const name = `Create ${noun}`;
  function Form({ path, onDone, onClose }) {
    async function send(body) {
      const result = await actAndAwaitFigures([...path, ...list], body);
      report(onDone, html`The ${noun} <${Link} to=${[...path, ...list, body.name]} /> is ready.`, result);
    }
    return html`<${SchemaDialog} title=${name} verb="Create" type=${type} action=${send} onClose=${onClose} />`;
  }
  return { id: `create_${noun}`, name, Form };
}

/** Returns the action that edits settings. `settingsOf(target)` gives them, or null without a quorum. */
export function editing(type, settingsOf = (target) => target.settings) {
  function Form({ path, target, onDone, onClose }) {
    const send = async (body) =>
      report(onDone, "Saved the settings.", await act(path, body, "PATCH"), "Saved, but");
    const settings = settingsOf(target);
    const fromPolicies = Object.keys(target.setting_sources ?? {});
    // Only queues and topics have `settings.partitions`, and only their changes can be previewed.
    return html`
      <${SchemaDialog}
        title="Edit ${target.name}"
        verb="Save"
        type=${type}
        values=${{ settings }}
        onlyChanges
        preview=${settings?.partitions && ((body) => request("POST", apiUrl([...path, "preview"]), body))}
        action=${send}
        onClose=${onClose}
      >
        <p class="muted">
          ${settings ? "An empty field has the default. A lower limit or retention can discard stored messages." : "The current settings are unknown without a quorum."}
          ${settings?.partitions && " Partitions cannot be removed, and adding one moves keys and message groups."}
          ${fromPolicies.length > 0 && ` Policies determine ${fromPolicies.join(", ")}.`}
        </p>
      <//>
    `;
  }
  return { name: "Edit", Form, id: "edit" };
}
