// The form for a request body. Its fields, limits, defaults and hints come from the API's OpenAPI description.
import { OPENAPI_URL } from "../lib/api.js";
import { fieldsOf, initialText, toBody, toText } from "../lib/fields.js";
import { label } from "../lib/format.js";
import { html, useState } from "../lib/preact.js";
import { useResource } from "../lib/requests.js";
import { unitExample } from "../lib/units.js";
import { Field } from "./basics.js";
import { Dialog, FormDialog } from "./dialog.js";
import { Loaded } from "./failure.js";

// A form with more fields than this gets a wide dialog.
const WIDE_FIELDS = 6;

function Control({ field, text }) {
  const common = { name: field.id, defaultValue: text, spellcheck: false };
  if (field.enum)
    return html`
      <select name=${field.id}>
        ${field.default == null && !field.isRequired && html`<option value="">Not set</option>`}
        ${field.enum.map((each) => html`<option value=${each} selected=${String(each) === text}>${each}</option>`)}
      </select>
    `;
  if (field.type === "array") return html`<textarea ...${common} rows="2" placeholder="One per line" />`;
  if (field.type === "object") return html`<textarea ...${common} rows="2" placeholder="JSON" />`;
  const isPassword = field.format === "password";
  const example = unitExample(field.unit);
  return html`
    <input
      ...${common}
      type=${isPassword ? "password" : "text"}
      autocomplete=${isPassword ? "new-password" : "off"}
      required=${field.isRequired && field.minLength > 0}
      placeholder=${toText(field, field.default) || (example && `Not set (such as ${example})`)}
    />
  `;
}

/** With `isSetting`, each field is labelled with its exact name, which the CLI and the SDK also use. */
function Fields({ fields, values, isSetting }) {
  function show(field) {
    const name = isSetting ? field.name : label(field.name);
    const text = initialText(field, values);
    const hint = field.description?.replaceAll("`", "");
    if (field.type !== "boolean")
      return html`<${Field} name=${name} hint=${hint}><${Control} field=${field} text=${text} /><//>`;
    return html`
      <label>
        <span class="row"><input type="checkbox" name=${field.id} defaultChecked=${!!text} />${name}</span>
        ${hint && html`<small>${hint}</small>`}
      </label>
    `;
  }
  // A deprecated field is shown only if it is set, so that saving the form does not drop it.
  const shown = fields.filter((field) => !field.deprecated || field.name in (values ?? {}));
  const checkboxesLast = (a, b) => (a.type === "boolean") - (b.type === "boolean");
  return html`<div class="form">${shown.sort(checkboxesLast).map(show)}</div>`;
}

/**
 * A dialog that passes a body of the schema `type` to `action`. The form starts with `values`, and leaves out the
 * fields in `fixed`, which the body gets as they are. With `onlyChanges`, the body has only what the user changed.
 */
export function SchemaDialog({ type, values: current, fixed = {}, onlyChanges, action, children, ...dialog }) {
  // Keep the values from when the dialog opened, because the page goes on refreshing behind it.
  const [values] = useState(current);
  const resource = useResource(OPENAPI_URL, { everyMs: 0, refreshOn: null });
  // Show nothing while the description loads. If loading fails, `Loaded` shows the error.
  if (!resource.data) return resource.error && html`<${Dialog} ...${dialog}><${Loaded} resource=${resource} /><//>`;
  const schema = resource.data.components.schemas[type];
  const fields = fieldsOf(schema).filter(({ name }) => !(name in fixed));
  // A field with its own `fields` is a nested object, such as `settings`, and is shown by `group`.
  const plain = fields.filter((field) => !field.fields);
  const bodyOf = (texts) => ({ ...toBody(fields, texts, values, onlyChanges), ...fixed });
  function group(field) {
    const inputs = html`<${Fields} fields=${field.fields} values=${values?.[field.name]} isSetting />`;
    if (!plain.length) return inputs;
    return html`<details open=${field.isRequired}>
      <summary>${label(field.name)}</summary>
      ${inputs}
    </details>`;
  }
  return html`
    <${FormDialog}
      ...${dialog}
      wide=${fields.flatMap((field) => field.fields ?? field).length > WIDE_FIELDS}
      action=${(texts) => action(bodyOf(texts))}
      preview=${dialog.preview && ((texts) => dialog.preview(bodyOf(texts)))}
    >
      ${children} ${schema.description && html`<p class="muted">${schema.description}</p>`}
      ${plain.length > 0 && html`<${Fields} fields=${plain} values=${values} />`}
      ${fields.filter((field) => field.fields).map(group)}
    <//>
  `;
}
