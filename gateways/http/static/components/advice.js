// What the broker says to do, and what it says that an action would lose. The CLI prints the same.
import { html } from "../lib/preact.js";
import { Notice } from "./basics.js";
import { Command } from "./command.js";
import { Loaded } from "./failure.js";

const TONES = { error: "bad", warning: "warning", info: "neutral" };

const step = ({ purpose, command }) => html`<li>${purpose}: <${Command} words=${command} /></li>`;

export const Advice = ({ severity, title, text, steps }) => html`
  <${Notice} tone=${TONES[severity]} title=${title}>${text}${steps.length > 0 && html`<ul>${steps.map(step)}</ul>`}<//>
`;

export const AdviceList = ({ items }) => items.map((each) => html`<${Advice} ...${each} />`);

const loss = ({ summary, consequences, dependents }) => html`
  <p>${[summary, ...consequences].join(" ")}</p>
  ${
    dependents.length > 0 &&
    html`<${Notice} tone="warning" title="Others depend on it"><ul>${dependents.map((each) => html`<li>${each}</li>`)}</ul><//>`
  }
`;

/** `resource` is a deletion's or a purge's preview, which stays current while the dialog is open. */
export const Loss = ({ resource }) => html`<${Loaded} resource=${resource}>${loss}<//>`;
