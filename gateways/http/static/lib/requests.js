// Hooks that load data and submit forms.
import { apiUrl, DATA_CHANGED, request } from "./api.js";
import { useEffect, useState } from "./preact.js";

const REFRESH_MS = 2000;
const DENIED_REFRESH_MS = 5000;
const RETRIED_CODES = ["unreachable", "unavailable", "timed_out"];

/**
 * GET a URL, and return { data, error }. Load it again `everyMs` after each response, and after the event
 * `refreshOn`. If `everyMs` is 0, only a temporary error is retried by a timer.
 * The last data stays after an error, and while the same path loads with another query string.
 * A preview that takes a `body` is POSTed.
 */
export function useResource(url, { everyMs = REFRESH_MS, refreshOn = DATA_CHANGED, body } = {}) {
  const [state, setState] = useState({});
  const path = url.split("?")[0];
  useEffect(() => {
    let timer;
    let latest = 0; // the number of the newest request; responses to older ones are ignored
    async function load() {
      clearTimeout(timer);
      const number = ++latest;
      const result = await request(body ? "POST" : "GET", url, body).then(
        (data) => ({ data }),
        (error) => ({ error }),
      );
      if (number !== latest) return;
      // `result` has either data or an error. After an error, keep the old data if it is for the same URL.
      setState((old) => ({ url, path, data: old.url === url ? old.data : undefined, ...result }));
      if (everyMs || RETRIED_CODES.includes(result.error?.code))
        timer = setTimeout(loadIfVisible, everyMs || REFRESH_MS);
    }
    function loadIfVisible() {
      if (document.hidden) timer = setTimeout(loadIfVisible, REFRESH_MS);
      else load();
    }
    load();
    addEventListener(refreshOn, load);
    return () => {
      latest++; // ignore the request in flight
      clearTimeout(timer);
      removeEventListener(refreshOn, load);
    };
  }, [url]);
  return state.path === path ? state : {};
}

/** Maps each page or general action (such as "create_queue") that the user is denied to the broker's reason. */
export const useDenied = () => useResource(apiUrl(["denied"]), { everyMs: DENIED_REFRESH_MS }).data?.denied ?? {};

/** Returns { submit, busy, error }. `submit` handles a form's event by passing its fields to `action`. */
export function useSubmit(action) {
  const [state, setState] = useState({});
  async function submit(event) {
    event.preventDefault();
    if (state.busy) return;
    const fields = Object.fromEntries(new FormData(event.target));
    setState({ busy: true });
    try {
      await action(fields, event.submitter?.name);
      setState({});
    } catch (error) {
      setState({ error });
    }
  }
  return { ...state, submit };
}
