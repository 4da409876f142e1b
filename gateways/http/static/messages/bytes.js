// Keys, bodies and header values, which the API sends as { encoding, data, size_bytes, truncated }.
import { size } from "../lib/format.js";
import { html, useState } from "../lib/preact.js";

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

/** Control characters and direction overrides become escapes, so that they cannot hide or reorder text. */
const visible = (text) =>
  text.replace(/[\0-\x08\x0b\x0c\x0e-\x1f\x7f\u202a-\u202e\u2066-\u2069]/g, (character) => {
    return `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;
  });

/** One line, cut short unless `whole`. */
export function Inline({ bytes, whole }) {
  if (!bytes?.size_bytes)
    return html`<span class="muted">${bytes ? "empty" : "–"}</span>`;
  const text =
    bytes.encoding === "text" ? visible(bytes.data) : `binary: ${hex(decode(bytes).subarray(0, HEX_BYTES_MAX))}`;
  const shown = whole ? text : text.slice(0, PREVIEW_CHARACTERS);
  return html`<code>${shown}${(bytes.truncated || shown !== text) && "…"}</code>`;
}

function download(bytes, fileName) {
  const url = URL.createObjectURL(new Blob([decode(bytes)], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href: url, download: fileName }).click();
  URL.revokeObjectURL(url);
}

export function Body({ bytes, fileName }) {
  const isText = bytes.encoding === "text";
  const [asHex, setAsHex] = useState(!isText);
  const isCut = bytes.truncated || (asHex && bytes.size_bytes > HEX_BYTES_MAX);
  return html`
    <div class="row">
      <h3>Body</h3>
      <span class="muted">
        ${size(bytes.size_bytes)}, ${isText ? "text" : "binary"}${isCut && "; only the start is shown"}
      </span>
      <span class="push" />
      ${
        isText &&
        html`<button class="link" onClick=${() => setAsHex(!asHex)}>Show as ${asHex ? "text" : "hex"}</button>`
      }
      ${
        !bytes.truncated &&
        html`<button class="link" onClick=${() => download(bytes, fileName)}>Download</button>`
      }
    </div>
    <pre tabindex="0" aria-label="Body">${asHex ? hexDump(decode(bytes)) : visible(bytes.data)}</pre>
  `;
}
