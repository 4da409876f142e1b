// Hooks that load data and submit forms.
import { apiUrl, DATA_CHANGED, request } from "./api.js";
import { useEffect, useState } from "./preact.js";

const REFRESH_MS = 2000;
const DENIED_REFRESH_MS = 5000;
const RETRIED_CODES = ["unreachable", "unavailable", "timed_out"];

/**
 * GET a URL, again `everyMs` after each response (never if 0), and after the event `refreshOn`.
 * Returns { data, error }. The last data stays after an error, and while another query of the same path loads.
 */
export function useResource(url, { everyMs = REFRESH_MS, refreshOn = DATA_CHANGED } = {}) {
  const [state, setState] = useState({});
  const path = url.split("?")[0];
  useEffect(() => {
    let timer;
    let latest = 0;
    async function load() {
      clearTimeout(timer);
      const number = ++latest;
      const result = await request("GET", url).then(
        (data) => ({ data }),
        (error) => ({ error }),
      );
      if (number !== latest) return;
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
      latest++;
      clearTimeout(timer);
      removeEventListener(refreshOn, load);
    };
  }, [url]);
  return state.path === path ? state : {};
}

/** The broker's reasons why the user may not open a page, or take an action that belongs to no one object. */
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
