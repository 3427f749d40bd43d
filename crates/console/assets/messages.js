// Continues a search until the page is full, and runs the live tail.
import { update } from "./live.js";
import { describe, find, load, poll } from "./page.js";

const PAGE_ROWS = 50;
const MAX_TAIL_ROWS = 300;
const TAIL_INTERVAL_MS = 700;

/** @param {ParentNode} page */
const recordsOf = (page) => find("#records", HTMLTableSectionElement, page);
/** @param {number} count */
const grouped = (count) => count.toLocaleString("en-US");

/**
 * Each request searches for a limited time, and links to the rest.
 * @param {HTMLTableSectionElement} records
 * @param {HTMLElement} status
 */
async function search(records, status) {
  const controls = find("#scan", HTMLElement);
  const progress = find("progress", HTMLProgressElement, controls);
  const next = find("#next", HTMLAnchorElement);
  const cancel = new AbortController();
  find("#cancel", HTMLElement).addEventListener("click", () => cancel.abort());
  let remaining = Number(records.dataset.remaining);
  const report = (prefix = "") => {
    progress.value = progress.max - remaining;
    status.textContent = `${prefix}Searched ${grouped(progress.value)} of ${grouped(progress.max)} offsets`;
  };
  try {
    while (remaining > 0 && records.rows.length < PAGE_ROWS) {
      controls.hidden = false;
      report();
      const { page } = await load(next.href, { signal: cancel.signal });
      remaining = Number(recordsOf(page).dataset.remaining);
      records.append(...recordsOf(page).rows);
      next.href = find("#next", HTMLAnchorElement, page).href;
      next.hidden = remaining === 0;
      report();
    }
  } catch (error) {
    report(cancel.signal.aborted ? "Cancelled. " : `${describe(error)} `);
    next.textContent = "Continue the search";
  }
  controls.hidden = true;
}

/**
 * @param {HTMLTableSectionElement} records
 * @param {HTMLElement} status
 * @param {string} url The page of the records that are newer than the ones shown.
 */
function tail(records, status, url) {
  let [received, skipped] = [0, 0];
  poll(TAIL_INTERVAL_MS, async () => {
    const { page } = await load(url);
    for (const notice of ["#outage", "#offline"]) update(notice, page);
    const { rows, dataset } = recordsOf(page);
    url = dataset.tail ?? url;
    received += rows.length;
    skipped += Number(dataset.remaining);
    for (const row of rows) row.classList.add("new");
    records.prepend(...rows);
    while (records.rows.length > MAX_TAIL_ROWS) records.deleteRow(-1);
    const gap = skipped ? `, ${grouped(skipped)} offsets skipped to keep up` : "";
    if (received || skipped) status.textContent = `${grouped(received)} new${gap}`;
  });
}

export function followRecords() {
  const [records, status] = [recordsOf(document), find("#status", HTMLElement)];
  if (records.dataset.tail) tail(records, status, records.dataset.tail);
  search(records, status);
}
