// Moves a page to this browser's secret path: see `src/secret_path.rs`. That includes a link with another secret, because
// its author knows it. Not a module, so that no form is shown before.
{
  const given = /^\/~[\da-f-]{36}(?=\/|$)/i.exec(location.pathname)?.[0] ?? "";
  if (given || "needsSecret" in document.documentElement.dataset) {
    const own = localStorage.getItem("secret") ?? `/~${crypto.randomUUID()}`;
    localStorage.setItem("secret", own);
    if (given !== own) location.replace(own + location.pathname.slice(given.length) + location.search + location.hash);
  }
}
