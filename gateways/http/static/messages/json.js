// Indents and colours JSON. It works on the text, because parsing would round numbers and drop repeated names.
import { html } from "../lib/preact.js";

const DEPTH_MAX = 32;
const COLOURED_TOKENS_MAX = 20_000;
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s"{}[\],:]+/g;
const isOpening = (token) => token === "{" || token === "[";
const isClosing = (token) => token === "}" || token === "]";

/** The nodes of a formatted object or array, or null for other text and for JSON that is nested too deeply. */
export function formatJson(text) {
  if (!/^\s*[{[]/.test(text)) return null;
  let tokens;
  try {
    JSON.parse(text);
    tokens = text.match(TOKEN);
  } catch {
    return null;
  }
  const isColoured = tokens.length <= COLOURED_TOKENS_MAX;
  const nodes = [];
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(depth)}`;
  for (const [at, token] of tokens.entries()) {
    if (isOpening(token)) {
      if (++depth > DEPTH_MAX) return null;
      nodes.push(isClosing(tokens[at + 1]) ? token : token + newLine());
    } else if (isClosing(token)) {
      depth--;
      nodes.push(isOpening(tokens[at - 1]) ? token : newLine() + token);
    } else if (token === ",") nodes.push(token + newLine());
    else if (token === ":") nodes.push(": ");
    else {
      const kind = tokens[at + 1] === ":" ? "name" : token[0] === '"' ? "string" : "literal";
      nodes.push(isColoured ? html`<span class="json-${kind}">${token}</span>` : token);
    }
  }
  return isColoured ? nodes : nodes.join("");
}
