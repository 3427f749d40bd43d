// Dialogs, search as you type, and forms that keep their input.
import { refresh } from "./live.js";
import { attempt, describe, find, load } from "./page.js";

const TYPING_PAUSE_MS = 150;
const NEEDS_CONFIRMATION = 428;

/** @type {WeakSet<HTMLFormElement>} */
const submitting = new WeakSet();
let searchTimer = 0;

/**
 * The fields that are not empty.
 * @param {HTMLFormElement} form
 * @param {HTMLElement | null} [submitter]
 */
function fields(form, submitter) {
  const pairs = [...new FormData(form, submitter)].map(([name, value]) => [name, String(value)]);
  return new URLSearchParams(pairs.filter(([, value]) => value));
}

/**
 * @param {HTMLFormElement} form
 * @param {string} message
 */
function showError(form, message) {
  // The next update of the page would remove an error from a row.
  if (form.dataset.confirm) return alert(message);
  showAlert(form, Object.assign(document.createElement("p"), { className: "alert", role: "alert", textContent: message }));
}

/**
 * @param {HTMLFormElement} form
 * @param {HTMLElement} element
 */
function showAlert(form, element) {
  form.querySelector(".alert")?.remove();
  form.insertBefore(element, form.querySelector(":scope > .actions, :scope > table"));
}

/**
 * A form with `data-result` stays on its page, and shows the response's result `beside` its input or `instead` of it.
 * @param {HTMLFormElement} form
 * @param {HTMLElement} result
 */
function showResult(form, result) {
  release(form);
  if (form.dataset.result === "instead") return form.replaceWith(result);
  showAlert(form, result);
  find("[autofocus]", HTMLElement, form).focus({ preventScroll: true });
}

/**
 * Sends a form. If the console asks for a typed confirmation, sends it again with that.
 * @param {string} action
 * @param {URLSearchParams} body
 */
async function post(action, body) {
  try {
    return await load(action, { method: "POST", body });
  } catch (error) {
    if (!(error instanceof Error && error.cause === NEEDS_CONFIRMATION)) throw error;
    const typed = prompt(error.message);
    if (typed === null) return null;
    body.set("confirm", typed);
    return load(action, { method: "POST", body });
  }
}

/** @param {SubmitEvent} event */
async function submit(event) {
  const form = event.target;
  // The response to a native form is that form, with its input.
  if (!(form instanceof HTMLFormElement) || form.hasAttribute("data-native")) return;
  event.preventDefault();
  const body = fields(form, event.submitter);
  if (form.method === "get") return location.assign(`?${body}`);
  if (submitting.has(form) || (form.dataset.confirm && !confirm(form.dataset.confirm))) return;
  submitting.add(form);
  form.ariaBusy = "true";
  try {
    const response = await post(form.action, body);
    if (!response) return release(form);
    const { page, url } = response;
    const result = form.dataset.result && page.getElementById("result");
    if (result) return showResult(form, result);
    location.assign(url);
    addEventListener("pagehide", () => release(form), { once: true });
  } catch (error) {
    release(form);
    showError(form, describe(error));
  }
}

/** @param {HTMLFormElement} form */
function release(form) {
  submitting.delete(form);
  form.ariaBusy = null;
}

/** @param {Event} event */
function search({ target }) {
  const form = target instanceof Element && target.closest("form[data-instant]");
  if (!(form instanceof HTMLFormElement)) return;
  clearTimeout(searchTimer);
  searchTimer = setTimeout(() => {
    history.replaceState(null, "", `?${fields(form)}`);
    attempt(refresh);
  }, TYPING_PAUSE_MS);
}

/** @param {MouseEvent} event */
function click(event) {
  const { target } = event;
  if (!(target instanceof Element)) return;
  // Such a form can be ready again before the second half of a double click.
  if (event.detail > 1 && target.closest("[data-result] button")) event.preventDefault();
  const dialog = target.closest("[data-open]")?.getAttribute("data-open");
  if (dialog) find(`#${dialog}`, HTMLDialogElement).showModal();
  if (target.closest("[data-close]")) target.closest("dialog")?.close();
  if (target.closest("[data-back]")) history.back();
  if (!target.closest("a") && !getSelection()?.toString()) target.closest("#records tr")?.querySelector("a")?.click();
}

export function watchForms() {
  document.addEventListener("submit", submit);
  document.addEventListener("input", search);
  document.addEventListener("click", click);
}
