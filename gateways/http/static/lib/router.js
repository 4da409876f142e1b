// Page addresses, such as #/queues/orders?tab=messages. The fragment holds all view state, so links can be shared.
import { useEffect, useState } from "./preact.js";

/** Build "a/b?c=d" from path segments and parameters, leaving out empty parameters. */
export function address(segments, parameters = {}) {
  const query = String(new URLSearchParams(Object.entries(parameters).filter(([, v]) => v != null && v !== "")));
  return segments.map(encodeURIComponent).join("/") + (query && `?${query}`);
}

function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment; // A typed address can have a stray "%".
  }
}

export function currentRoute() {
  const [path, query] = location.hash.slice(1).split("?");
  return {
    path: path.split("/").filter(Boolean).map(decode),
    query: Object.fromEntries(new URLSearchParams(query)),
  };
}

/** The link to a page in the current namespace. */
export const href = (path, query) => `#/${address(path, { namespace: currentRoute().query.namespace, ...query })}`;

/** Change parameters of the current page without adding to the browser's history. */
export function setQuery(changes) {
  const { path, query } = currentRoute();
  location.replace(href(path, { ...query, ...changes }));
}

export function useRoute() {
  const [, setHash] = useState(location.hash);
  useEffect(() => {
    const update = () => setHash(location.hash);
    update();
    addEventListener("hashchange", update);
    return () => removeEventListener("hashchange", update);
  }, []);
  return currentRoute();
}
