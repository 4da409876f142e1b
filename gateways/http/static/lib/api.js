// Client for the JSON API, which docs/reference/http-api.md describes.
import { address, currentRoute, href } from "./router.js";

// The token is not a cookie, because browsers send cookies to every port of a host.
const TOKEN_KEY = "plait.token";
const USER_KEY = "plait.user";
const TIMEOUT_MS = 30_000;
const SAMPLE_WAIT_MS = 5000;
const SAMPLE_POLL_MS = 150;

/** Dispatched on `window` when the login may have changed. */
export const SESSION_CHANGED = "plait:session";
/** Dispatched on `window` after a successful action, so that pages refresh at once. */
export const DATA_CHANGED = "plait:data";

/** `code` is the API's error code, or "unreachable" if there was no response. */
export class ApiError extends Error {
  constructor(code, message) {
    super(message);
    this.code = code;
  }
}

// The browser would resolve the names "." and ".." as directories, so the API accepts them after a "=".
const encodeName = (name) => (/^\.\.?$/.test(name) ? `=${name}` : encodeURIComponent(name));

export const apiUrl = (path, query) =>
  `/api/v1/${path.map(encodeName).join("/")}${address([], { namespace: currentRoute().query.namespace, ...query })}`;

export async function request(method, url, body) {
  const token = sessionStorage.getItem(TOKEN_KEY);
  const headers = { "Content-Type": "application/json", ...(token && { Authorization: `Bearer ${token}` }) };
  let response, result;
  try {
    response = await fetch(url, {
      method,
      headers,
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    result = await response.json();
  } catch {
    const outcome = method === "GET" ? "Retrying." : "The request may or may not have taken effect.";
    throw new ApiError("unreachable", `No response from the API at ${location.host}. ${outcome}`);
  }
  if (response.status === 401 && token) forgetToken();
  if (!response.ok) throw new ApiError(result.code ?? "failed", result.error ?? `HTTP status ${response.status}`);
  return result;
}

const urlOf = (path) => (Array.isArray(path) ? apiUrl(path) : path);

/** Change something. `path` is a list of segments or a URL. */
export async function act(path, body = {}, method = "POST") {
  const result = await request(method, urlOf(path), body);
  dispatchEvent(new Event(DATA_CHANGED));
  return result;
}

/** Like `act`, but return only when the broker has sampled its figures again, so that they agree with the result. */
export async function actAndAwaitFigures(path, body = {}, method = "POST") {
  const result = await request(method, urlOf(path), body);
  await awaitFigures();
  return result;
}

/** Refresh the page once the broker has sampled its figures again. */
export async function awaitFigures() {
  const sampledAt = () =>
    request("GET", apiUrl(["overview"])).then(
      ({ time_ms }) => time_ms,
      () => NaN,
    );
  const deadline = Date.now() + SAMPLE_WAIT_MS;
  const before = await sampledAt();
  while (Date.now() < deadline && (await sampledAt()) === before)
    await new Promise((resolve) => setTimeout(resolve, SAMPLE_POLL_MS));
  dispatchEvent(new Event(DATA_CHANGED));
}

function forgetToken() {
  sessionStorage.removeItem(TOKEN_KEY);
  dispatchEvent(new Event(SESSION_CHANGED));
}

export const OPENAPI_URL = "/api/v1/openapi.json";
export const SESSION_URL = "/api/v1/session";

export async function logIn(user, password) {
  const { token } = await request("POST", SESSION_URL, { user, password });
  const previous = sessionStorage.getItem(USER_KEY);
  sessionStorage.setItem(USER_KEY, user);
  sessionStorage.setItem(TOKEN_KEY, token);
  try {
    openOwnNamespace(await request("GET", SESSION_URL), previous !== null && previous !== user);
  } finally {
    dispatchEvent(new Event(SESSION_CHANGED));
  }
}

/** A link to an object or a namespace is kept, unless another user has left it in this tab. */
function openOwnNamespace({ start_namespace: namespace, namespaces }, followsOtherUser) {
  const { path, query } = currentRoute();
  const isLink = path.length > 1 || query.namespace;
  const isOwn = namespaces.includes(query.namespace ?? "");
  if (isLink && isOwn && !followsOtherUser) return;
  location.replace(isLink ? href(path.slice(0, 1), { namespace }) : href(path, { ...query, namespace }));
}

export async function logOut() {
  await request("DELETE", SESSION_URL, {}).catch(() => {}); // Forget the token even if the broker is down.
  forgetToken();
}
