// Shows the times of records in the browser's zone, if the visitor has chosen that. The server renders them in UTC.

const isLocal = () => localStorage.getItem("times") === "local";

function showTimes() {
  for (const time of document.querySelectorAll("time")) {
    const ms = Number(time.dataset.ms);
    const shifted = new Date(isLocal() ? ms - new Date(ms).getTimezoneOffset() * 60_000 : ms);
    if (ms >= 0 && !Number.isNaN(shifted.getTime())) time.textContent = shifted.toISOString().replace("T", " ").replace("Z", "");
  }

  const zone = isLocal() ? Intl.DateTimeFormat().resolvedOptions().timeZone : "UTC";
  for (const label of document.querySelectorAll("[data-zone]")) label.textContent = zone;
  document.getElementById("local-time")?.setAttribute("aria-pressed", String(isLocal()));
}

export function watchTimes() {
  const button = document.getElementById("local-time");
  button?.removeAttribute("hidden");
  button?.addEventListener("click", () => {
    localStorage.setItem("times", isLocal() ? "" : "local");
    showTimes();
  });

  // A search and the live tail add rows.
  const records = document.getElementById("records");
  if (records) new MutationObserver(showTimes).observe(records, { childList: true });
  showTimes();
}
