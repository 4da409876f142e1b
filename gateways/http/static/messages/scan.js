// A hook that runs a search over several requests, and follows new messages.
import { request } from "../lib/api.js";
import { useEffect, useState } from "../lib/preact.js";

const PAGE_MESSAGES = 25;
const SCAN_MESSAGES = 500_000;
const SCAN_REQUESTS = 100;
const PAGE_BYTES = 64 << 20;
const TAIL_MESSAGES = 200;
const TAIL_BEHIND_MAX = 100_000;
const POLL_MS = 1000;
const RETRIED_CODES = ["unreachable", "unavailable", "timed_out", "overloaded", "not_leader"];

const pause = () => new Promise((resolve) => setTimeout(resolve, POLL_MS));

/**
 * Load one page, with as many requests as it takes to fill it or to scan SCAN_MESSAGES. If `isLive`, then keep
 * adding new messages at the top. `urlOf(parameters)` gives a request's address, and `key` restarts the scan.
 * `after` is the cursor at which the page begins, and `scanned` counts the messages examined before it.
 * Returns { data: { messages, after, scanned, remaining, skipped, unavailable }, error, isBusy, stop }.
 */
export function useScan(urlOf, { after, scanned }, isLive, key) {
  const [state, setState] = useState({ isBusy: true });
  useEffect(() => {
    let isCurrent = true; // false once the component has gone, or another scan has replaced this one
    let isStopped = false; // true once the caller has called `stop`
    let data = { messages: [], after, scanned, skipped: false };
    const show = (more) => isCurrent && setState({ data, stop: () => (isStopped = true), ...more });

    /** Returns a response, retrying transient errors. Returns null after any other error, or if not `isCurrent`. */
    async function get(parameters) {
      while (isCurrent) {
        try {
          return await request("GET", urlOf(parameters));
        } catch (error) {
          show({ error, data: data.messages.length ? data : undefined });
          if (!RETRIED_CODES.includes(error.code)) break;
          await pause();
        }
      }
      return null;
    }

    /** Returns the cursor at which newer messages begin, or null after an error. */
    async function fill() {
      let tail = null;
      for (let requests = 1; ; requests++) {
        const page = await get({ after: data.after, limit: PAGE_MESSAGES - data.messages.length });
        if (!page) return null;
        tail ??= page.tail;
        const messages = [...data.messages, ...page.messages];
        data = { ...page, messages, scanned: data.scanned + page.scanned };
        const isSpent = isStopped || requests >= SCAN_REQUESTS || data.scanned - scanned >= SCAN_MESSAGES;
        const isLarge = messages.reduce((sum, each) => sum + (each.value?.size_bytes ?? 0), 0) >= PAGE_BYTES;
        const isDone = isLive || isSpent || isLarge || !page.after || messages.length >= PAGE_MESSAGES;
        show({ isBusy: !isDone });
        if (isDone) return tail;
      }
    }

    /** Polls for the messages after `cursor`. `page.tail` is the cursor of the end, where new ones will arrive. */
    async function follow(cursor) {
      while (isCurrent) {
        const page = await get({ order: "tail", after: cursor, limit: TAIL_MESSAGES });
        if (!page) return;
        // Skip to the end if too many messages remain. After a full page, one more page of them is too many, as
        // nobody reads that fast. After a short page, as when a search matches few, far more may remain.
        const isFullPage = page.messages.length === TAIL_MESSAGES;
        const isBehind = page.remaining > (isFullPage ? TAIL_MESSAGES : TAIL_BEHIND_MAX);
        const messages = [...page.messages.toReversed(), ...data.messages].slice(0, TAIL_MESSAGES);
        const { unavailable } = page;
        data = { messages, unavailable, scanned: data.scanned + page.scanned, skipped: data.skipped || isBehind };
        show();
        const madeNoProgress = page.after === cursor;
        const shouldPause = isBehind || !page.remaining || madeNoProgress;
        cursor = isBehind ? page.tail : page.after;
        if (isBehind && isFullPage) {
          // The messages just shown are already old, so start over with a fresh first page.
          data = { messages: [], scanned: data.scanned };
          cursor = await fill();
          if (!cursor) return;
          data.skipped = true;
          show();
        }
        if (shouldPause) await pause();
        while (document.hidden && isCurrent) await pause();
      }
    }

    setState((old) => ({ data: old.data, isBusy: true, stop: () => (isStopped = true) }));
    fill().then((tail) => tail && isLive && follow(tail));
    return () => (isCurrent = false);
  }, [key]);
  return state;
}
