// Loads pages of the console in the background.

/**
 * An element that the page always has.
 * @template {Element} T
 * @param {string} selector
 * @param {new () => T} type
 * @param {ParentNode} [root]
 * @returns {T}
 */
export function find(selector, type, root = document) {
  const element = root.querySelector(selector);
  if (!(element instanceof type)) throw new Error(`The page has no ${selector}.`);
  return element;
}

/**
 * Fetches and parses a page. Throws the message of an error page, with its status as the cause.
 * @param {string} url
 * @param {RequestInit} [init]
 * @returns {Promise<{ page: Document, url: string }>}
 */
export async function load(url, init) {
  const response = await fetch(url, init);
  const text = await response.text();
  const page = new DOMParser().parseFromString(text, "text/html");
  if (!response.ok) {
    // A proxy's own error page has its message in the title.
    const message = page.getElementById("error")?.textContent ?? (page.title || text || response.statusText);
    throw new Error(message, { cause: response.status });
  }
  if (new URL(response.url).pathname.endsWith("/login")) {
    location.reload();
    throw new Error("The session has ended.");
  }
  return { page, url: response.url };
}

/** @param {unknown} error */
export function describe(error) {
  if (error instanceof TypeError) return "The console is unreachable.";
  return error instanceof Error ? error.message : String(error);
}

/**
 * Runs an update, and shows its error until the next one succeeds.
 * @param {() => Promise<void>} update
 */
export async function attempt(update) {
  const message = await update().then(() => "", (error) => `Not up to date. ${describe(error)}`);
  find("#problem", HTMLElement).textContent = message;
}

/**
 * Repeats an update while the page is visible and not paused.
 * @param {number} milliseconds
 * @param {() => Promise<void>} update
 */
export function poll(milliseconds, update) {
  setTimeout(async () => {
    if (!document.hidden && !document.querySelector("#pause[aria-pressed=true]")) await attempt(update);
    poll(milliseconds, update);
  }, milliseconds);
}
