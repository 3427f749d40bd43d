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

/** Shows the current state of the page's URL. */
export async function refresh() {
  const url = location.href;
  const { page } = await load(url);
  // A search may have changed the URL meanwhile.
  if (url === location.href) patch(find("main", HTMLElement), find("main", HTMLElement, page));
}

export function keepUpToDate() {
  if (document.querySelector("main[data-live]")) poll(PAGE_INTERVAL_MS, refresh);
  const pause = document.getElementById("pause");
  pause?.addEventListener("click", () => (pause.ariaPressed = String(pause.ariaPressed !== "true")));
  // A slow part comes from another page, where it has the same id.
  for (const part of document.querySelectorAll("[data-include]")) {
    const include = async () => {
      const { page } = await load(part.getAttribute("data-include") ?? "");
      patch(part, find(`#${part.id}`, HTMLElement, page));
    };
    attempt(include).then(() => poll(INCLUDE_INTERVAL_MS, include));
  }
}
