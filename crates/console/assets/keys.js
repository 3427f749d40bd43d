// Keyboard shortcuts. An element names its key in `data-key`, or in `data-go` if the key follows `g`.

let previousKey = "";

/**
 * The first control of the row that is `step` rows from the focus.
 * @param {number} step
 */
function rowControl(step) {
  const rows = [...document.querySelectorAll("main tbody tr:has(a, button)")];
  const current = rows.findIndex((row) => row.contains(document.activeElement));
  return rows[Math.max(current + step, 0)]?.querySelector("a, button");
}

/** @param {string} key */
function focusTarget(key) {
  if (key === "/") return document.querySelector("input[type=search]");
  return key === "j" || key === "k" ? rowControl(key === "j" ? 1 : -1) : null;
}

/** @param {KeyboardEvent} event */
function press(event) {
  const { key, target } = event;
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
  if (target instanceof HTMLElement && target.matches("input, textarea, select")) {
    if (key === "Escape") {
      // The default would clear a search box.
      event.preventDefault();
      target.blur();
    }
    return;
  }
  const attribute = previousKey === "g" ? "data-go" : "data-key";
  previousKey = key;
  const control = document.querySelector(`[${attribute}="${CSS.escape(key)}"]`);
  const element = control ?? focusTarget(key);
  if (!(element instanceof HTMLElement) || element.closest("[hidden]")) return;
  event.preventDefault();
  if (control) element.click();
  // Tab then leads into the list that a summary has opened.
  if (!control || control.matches("summary")) element.focus();
}

export function watchKeys() {
  document.addEventListener("keydown", press);
}
