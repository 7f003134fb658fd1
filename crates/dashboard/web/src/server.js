/** @file Talks to the dashboard server: the stream of updates, and commands. */

/** Updates come every second, so this is several missed in a row. */
const STALE_MS = 5000;
const RECONNECT_MS = 2000;
/** Well above the 15 s for which the server reads history. */
const COMMAND_TIMEOUT_MS = 30_000;

/**
 * Receives updates for the life of the page, and reconnects when the stream ends.
 * Events and messages that a new connection repeats are removed.
 * @param {(update: Update) => void} onUpdate
 * @param {(state: ConnectionState) => void} onState
 */
export function subscribe(onUpdate, onState) {
  const newEvents = deduplicator();
  const newMessages = deduplicator();
  let staleTimer = 0;

  function expectUpdate() {
    clearTimeout(staleTimer);
    staleTimer = setTimeout(() => onState("stale"), STALE_MS);
  }

  function connect() {
    const source = new EventSource("api/updates");
    source.onmessage = ({ data }) => {
      /** @type {Update} */
      const update = JSON.parse(data);
      expectUpdate();
      onState("live");
      onUpdate({
        ...update,
        events: newEvents(update.events),
        messages: newMessages(update.messages),
      });
    };
    // EventSource gives up for good after an HTTP error, so the page does the retrying.
    source.onerror = () => {
      source.close();
      clearTimeout(staleTimer);
      onState("lost");
      setTimeout(connect, RECONNECT_MS);
    };
  }

  expectUpdate();
  connect();
}

/** @returns {<T extends { id: number }>(items: T[]) => T[]} */
function deduplicator() {
  let newest = -1;
  return (items) => {
    const unseen = items.filter((item) => item.id > newest);
    newest = Math.max(newest, ...unseen.map((item) => item.id));
    return unseen;
  };
}

/**
 * Sends a command. A failure comes back as a sentence for the user.
 * @param {"publish" | "history" | "archives/dismiss" | "demo/kill" | "demo/add"} path
 * @param {object} body
 * @returns {Promise<{ error?: string, confirmed?: boolean } & Partial<HistoryPage>>}
 */
export async function send(path, body) {
  const response = await fetch(`api/${path}`, {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(COMMAND_TIMEOUT_MS),
  }).catch(() => null);
  if (!response) return { error: "The dashboard server did not answer." };
  const reply = await response.json().catch(() => null);
  if (response.ok && reply) return reply;
  return { error: reply?.error ?? `The dashboard server answered with status ${response.status}.` };
}
