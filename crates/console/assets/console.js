// The entry point. The scripts only move nodes that the server has rendered, and never build HTML from data.
import { watchForms } from "./forms.js";
import { watchKeys } from "./keys.js";
import { keepUpToDate } from "./live.js";
import { followRecords } from "./messages.js";
import { watchTimes } from "./times.js";

// A reload or a copied link must not confirm a change again.
const url = new URL(location.href);
url.searchParams.delete("done");
history.replaceState(null, "", url);

watchForms();
watchKeys();
watchTimes();
keepUpToDate();
if (document.getElementById("records")) followRecords();
