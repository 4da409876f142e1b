// Keys, bodies and header values, which the API sends as { encoding, data, size_bytes, truncated }.
import { exactTime, size } from "../lib/format.js";
import { html, useState } from "../lib/preact.js";
import { formatJson } from "./json.js";

const PREVIEW_CHARACTERS = 120;
const HEX_BYTES_MAX = 16_384;
const HEX_ROW_BYTES = 16;

const decode = ({ encoding, data }) =>
  encoding === "text"
    ? new TextEncoder().encode(data)
    : Uint8Array.from(atob(data), (character) => character.charCodeAt(0));
const hex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

function hexDump(bytes) {
  const rows = [];
  for (let start = 0; start < Math.min(bytes.length, HEX_BYTES_MAX); start += HEX_ROW_BYTES) {
    const row = bytes.subarray(start, start + HEX_ROW_BYTES);
    const printable = String.fromCharCode(...row).replace(/[^ -~]/g, ".");
    rows.push(`${start.toString(16).padStart(6, "0")}  ${hex(row).padEnd(HEX_ROW_BYTES * 3)} ${printable}`);
  }
  return rows.join("\n");
}

const escapeByte = (byte) =>
  byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : `\\x${byte.toString(16).padStart(2, "0")}`;

/** Binary data keeps its printable ASCII, and has escapes for the rest. */
const asText = (bytes) =>
  bytes.encoding === "text" ? bytes.data : Array.from(decode(bytes).subarray(0, HEX_BYTES_MAX), escapeByte).join("");

/** One line, cut short unless `whole`. */
export function Inline({ bytes, whole }) {
  if (!bytes?.size_bytes)
    return html`<span class="muted">${bytes ? "empty" : "–"}</span>`;
  const text = asText(bytes);
  const shown = whole ? text : [...text].slice(0, PREVIEW_CHARACTERS).join("");
  const isCut = bytes.truncated || shown !== text || (bytes.encoding !== "text" && bytes.size_bytes > HEX_BYTES_MAX);
  return html`<code class=${whole ? "whole" : null}>${shown}${isCut && "…"}</code>`;
}

/** The value of a decoded header or property, and its type. */
export const FieldValue = ({ field: { value, type, time_ms } }) => html`
  ${time_ms == null ? html`<${Inline} bytes=${value} whole />` : exactTime(time_ms)}
  ${type && html`${" "}<small class="muted">${type}</small>`}
`;

export function FieldSummary({ fields }) {
  const valueOf = ({ value, time_ms }) => (time_ms != null ? exactTime(time_ms) : value ? asText(value) : "null");
  const text = fields.map((each) => `${each.name}=${valueOf(each)}`).join(" ");
  return text && html`<${Inline} bytes=${{ encoding: "text", data: text, size_bytes: text.length }} />`;
}

function download(bytes, fileName) {
  const url = URL.createObjectURL(new Blob([decode(bytes)], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href: url, download: fileName }).click();
  URL.revokeObjectURL(url);
}

export function Body({ bytes, fileName, title = "Body" }) {
  const json = bytes.encoding === "text" && formatJson(bytes.data);
  const views = [json && "JSON", bytes.encoding === "text" && "text", "hex"].filter(Boolean);
  const [view, setView] = useState(views[0]);
  const isCut = bytes.truncated || (view === "hex" && bytes.size_bytes > HEX_BYTES_MAX);
  return html`
    <div class="row">
      <h3>${title}</h3>
      <span class="muted">
        ${size(bytes.size_bytes)}, ${views[0] === "hex" ? "binary" : views[0]}${isCut && "; only the start is shown"}
      </span>
      <span class="push" />
      ${views
        .filter((each) => each !== view)
        .map((each) => html`<button class="link" onClick=${() => setView(each)}>Show as ${each}</button>`)}
      ${
        !bytes.truncated &&
        html`<button class="link" onClick=${() => download(bytes, fileName)}>Download</button>`
      }
    </div>
    <pre tabindex="0" aria-label=${title}>${view === "hex" ? hexDump(decode(bytes)) : view === "JSON" ? json : bytes.data}</pre>
  `;
}
