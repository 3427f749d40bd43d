// Keeps a page up to date without losing its focus, selection or input.
import { attempt, find, load, poll } from "./page.js";

const PAGE_INTERVAL_MS = 2000;
const INCLUDE_INTERVAL_MS = 300_000;

/**
 * Makes the children of `old` equal to those of `fresh`, and keeps the nodes that can stay.
 * @param {Element} old
 * @param {Element} fresh
 */
function patch(old, fresh) {
  const [current, wanted] = [[...old.childNodes], [...fresh.childNodes]];
  for (const node of current.slice(wanted.length)) node.remove();
  for (const [index, next] of wanted.entries()) {
    const node = current[index];
    if (!node) {
      old.append(next);
    } else if (!(node instanceof Element && next instanceof Element && node.tagName === next.tagName)) {
      if (!node.isEqualNode(next)) node.replaceWith(next);
    } else if (!node.matches("dialog, select, [data-include]")) {
      patchAttributes(node, next);
      patch(node, next);
    }
  }
}

/**
 * @param {Element} old
 * @param {Element} fresh
 */
function patchAttributes(old, fresh) {
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
}

/**
 * Shows an element as it is in another page.
 * @param {string} selector
 * @param {Document} page
 */
export function update(selector, page) {
  patch(find(selector, HTMLElement), find(selector, HTMLElement, page));
}

/** A slow part comes from another page, where it has the same id. */
async function include() {
  for (const part of document.querySelectorAll("[data-include]")) {
    update(`#${part.id}`, (await load(part.getAttribute("data-include") ?? "")).page);
  }
}

/** The alerts, and the badges that are not green. */
function problems() {
  const shown = [...document.querySelectorAll("#outage, .badge.error, .badge.warning")];
  return shown.map((it) => it.textContent).join();
}

/** Shows the current state of the page's URL. */
export async function refresh() {
  const url = location.href;
  const { page } = await load(url);
  // A search may have changed the URL meanwhile.
  if (url !== location.href) return;
  const before = problems();
  update("main", page);
  if (problems() !== before) await include();
}

export function keepUpToDate() {
  if (document.querySelector("main[data-live]")) poll(PAGE_INTERVAL_MS, refresh);
  const pause = document.getElementById("pause");
  pause?.addEventListener("click", () => (pause.ariaPressed = String(pause.ariaPressed !== "true")));
  if (document.querySelector("[data-include]")) attempt(include).then(() => poll(INCLUDE_INTERVAL_MS, include));
}
