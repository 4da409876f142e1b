// Error and loading states.
import { html } from "../lib/preact.js";
import { Empty, Notice } from "./basics.js";

const TITLES = {
  unreachable: "Cannot reach the broker",
  unavailable: "Unavailable",
  timed_out: "Timed out",
  outcome_unknown: "Outcome unknown",
  authentication_failed: "Login failed",
  permission_denied: "Permission denied",
  console_disabled: "The console is disabled",
  not_found: "Not found",
};

/** Shows an ApiError, or the `detail_error` of a response. */
export const Failure = ({ error }) =>
  error &&
  html`<${Notice} tone="bad" title=${TITLES[error.code] ?? "Error"}>${error.message ?? error.error}<//>`;

/** Calls `children(data)` once a resource has loaded. Old data stays during an outage, under a warning. */
export function Loaded({ resource: { data, error }, children }) {
  const isShown = data && !["not_found", "permission_denied"].includes(error?.code);
  const stale = isShown &&
    error && { code: error.code, message: `${error.message} The figures below are out of date.` };
  return html`
    <${Failure} error=${stale || error} />
    ${
      isShown
        ? children(data)
        : !error &&
          html`<${Empty}>Loading…<//>`
    }
  `;
}
