// Live updates, and forms that submit without leaving the page. Pages also work without this file.
"use strict";

const content = document.getElementById("content");
// Workers write the history every 10 seconds.
const REFRESH_MS = "history" in content.dataset ? 10000 : 2000;
const SLOW_MS = 5000;
const TIMEOUT_MS = 60000;
const DOUBLE_CLICK_MS = 500;
const live = document.getElementById("live");
const outage = document.getElementById("outage");
const toast = document.getElementById("toast");
// Repeating a search of the whole store every few seconds would load it.
const hasSearched = content.querySelector("[data-continue]") !== null;
let toastTimer;
let isPaused = false;
let isPointerDown = false;
let isActing = false;
let isSlow = false;
let problem = "";
let interval = REFRESH_MS;
let latestRequest = 0;

const selected = (root) => root.querySelectorAll("[name=ids]:checked").length;
const isEdited = (root) =>
  [...root.querySelectorAll("input:not([type=checkbox], [type=hidden]), textarea")].some(
    (field) => field.value !== field.defaultValue,
  );
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

// An update must not discard what the user has typed, ticked or highlighted.
function whyHeld() {
  if (isEdited(content)) return "Paused while you edit";
  const isHighlighted = !getSelection().isCollapsed && getSelection().containsNode(content, true);
  return selected(content) > 0 || isHighlighted ? "Paused while you select" : "";
}

function showStatus() {
  const isStale = problem || isSlow || hasSearched;
  const rarely = interval > REFRESH_MS + SLOW_MS ? `Every ${Math.round(interval / 1000)} s` : "";
  const reason = isPaused ? "Paused" : whyHeld() || (isStale ? "Not updating" : rarely);
  live.textContent = reason || "Live";
  live.title = reason ? "Update now" : "Pause live updates";
  live.setAttribute("aria-pressed", String(!reason));
}

// `tone` is a class of the style sheet.
function notify(text, tone) {
  toast.textContent = text;
  toast.className = tone;
  toast.hidden = false;
  clearTimeout(toastTimer);
  const shortest = tone === "succeeded" ? 5000 : 15000;
  toastTimer = setTimeout(() => (toast.hidden = true), Math.max(shortest, 80 * text.length));
}

function updateControls() {
  for (const button of content.querySelectorAll("[data-selection]")) {
    button.disabled = selected(button.form) === 0;
  }
  showStatus();
}

// The same for a control before and after an update, and different for another row's.
function identityOf(control) {
  const hidden = control.form?.querySelectorAll("[type=hidden]:not([name=once], [name=seen])") ?? [];
  const target = control.getAttribute("href") ?? control.form?.getAttribute("action");
  const label = control.matches("button") ? control.textContent : control.name;
  return JSON.stringify([target, label, control.value, ...[...hidden].map((field) => field.value)]);
}

function show(page) {
  const controls = () => [...document.querySelectorAll(":is(#content, #states) :is(a, button, input, textarea)")];
  const focused = controls().find((control) => control === document.activeElement);
  const [identity, caret] = [focused && identityOf(focused), focused?.selectionStart];
  const offsets = [...content.querySelectorAll(".scroll, pre")].map((e) => [e.scrollLeft, e.scrollTop]);
  content.replaceChildren(...page.getElementById("content").childNodes);
  content.querySelectorAll(".scroll, pre").forEach((e, n) => offsets[n] && e.scrollTo(...offsets[n]));
  document.getElementById("states")?.replaceWith(page.getElementById("states"));
  const successor = identity && controls().find((control) => identityOf(control) === identity);
  successor?.focus({ preventScroll: true });
  if (Number.isInteger(caret)) successor?.setSelectionRange(caret, caret);
}

const mayUpdate = () => !(isPaused || isPointerDown || isActing || whyHeld());

// Returns whether the server has answered.
async function refresh({ url = location.href, force = false } = {}) {
  const request = ++latestRequest;
  const slowTimer = setTimeout(() => ((isSlow = true), showStatus()), SLOW_MS);
  try {
    const response = await fetch(url, { redirect: "manual", signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (response.type === "opaqueredirect") {
      location.reload(); // The session has ended: go to the host's login page.
      return false;
    }
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (request !== latestRequest) return false;
    problem = response.ok ? "" : `${page.querySelector("h1")?.textContent ?? `Error ${response.status}`}.`;
    if (response.ok && content.querySelector(".message")) {
      location.reload();
    } else if (response.ok && (force || mayUpdate())) {
      show(page);
    }
  } catch {
    problem = "The dashboard's server does not answer.";
  } finally {
    clearTimeout(slowTimer);
    isSlow = false;
  }
  outage.textContent = `${problem} This page shows the last data it received.`;
  outage.hidden = !problem || content.querySelector(".message") !== null;
  updateControls();
  return !problem;
}

// Each request searches a bounded part of the store, so a rare match takes several.
async function continueSearch() {
  let next;
  while (!isPaused && (next = content.querySelector("[data-continue]"))) {
    if (!(await refresh({ url: next.href, force: true }))) return;
  }
}

async function updateNow() {
  if (await refresh({ force: true })) await continueSearch();
}

async function poll() {
  const started = performance.now();
  if (!document.hidden && !hasSearched && mayUpdate()) await refresh();
  // A slow store is asked less often.
  interval = Math.max(REFRESH_MS, 10 * Math.min(performance.now() - started, 3000));
  showStatus();
  setTimeout(poll, interval);
}

// The server may answer with a question. Returns null if the user declines.
async function send(url, body) {
  for (;;) {
    const response = await fetch(url, { method: "POST", body, headers: { accept: "application/json" } });
    const answer = await response.json();
    if (!answer.confirm) return answer;
    if (!confirm(answer.message)) return null;
    body.delete("preview");
    for (const [name, value] of Object.entries(answer.confirm)) body.set(name, value);
  }
}

async function act(form, button) {
  const body = new URLSearchParams(new FormData(form));
  const search = document.querySelector("form[role=search]");
  if (body.has("preview") && !body.has("ids") && search && isEdited(search)) {
    return notify("Nothing was changed: the filter that you typed is not applied yet. Press Search first.", "error");
  }
  if (button.dataset.confirm && !confirm(button.dataset.confirm)) return;
  // The page stands still for a moment, so that a second click cannot hit the next row's button.
  const url = button.getAttribute("formaction") ?? form.getAttribute("action");
  const [answer] = await Promise.all([send(url, body), sleep(DOUBLE_CLICK_MS)]);
  if (answer === null) return;
  if (answer.count && body.has("then")) return location.assign(body.get("then"));
  if (answer.count && answer.job && form.dataset.openJob) {
    return location.assign(form.dataset.openJob + encodeURIComponent(answer.job));
  }
  if (content.querySelector("[data-static]") === null && (answer.count || !isEdited(content))) await updateNow();
  notify(answer.message ?? answer.error, !answer.count ? "error" : answer.left ? "partial" : "succeeded");
}

document.addEventListener("submit", async (event) => {
  const { target: form, submitter: button } = event;
  if (form.getAttribute("method") !== "post") return;
  event.preventDefault();
  if (isActing) return;
  isActing = toast.hidden = true;
  toast.textContent = "";
  button.setAttribute("aria-disabled", "true"); // `disabled` would take the focus away
  try {
    await act(form, button);
  } catch {
    notify("The server gave no answer. Reload the page to see whether the action took effect.", "error");
  }
  isActing = false;
  button.removeAttribute("aria-disabled");
});

content.addEventListener("click", (event) => {
  if (event.detail > 1 && event.target.matches("button")) event.preventDefault();
});
content.addEventListener("input", ({ target }) => {
  if (target.matches("[data-all]")) {
    for (const box of target.form.querySelectorAll("[name=ids]")) box.checked = target.checked;
  }
  updateControls();
});
document.addEventListener("selectionchange", showStatus);
document.addEventListener("visibilitychange", () => {
  if (!document.hidden && !live.hidden && !hasSearched && mayUpdate()) refresh();
});
addEventListener("pointerdown", () => (isPointerDown = true));
for (const name of ["pointerup", "pointercancel", "contextmenu", "blur"]) {
  addEventListener(name, () => (isPointerDown = false));
}
live.addEventListener("click", () => {
  isPaused = live.getAttribute("aria-pressed") === "true";
  showStatus();
  if (!isPaused && (!isEdited(content) || confirm("Discard what you have typed?"))) updateNow();
});

updateControls();
if (!content.querySelector("[data-static]")) {
  live.hidden = false;
  continueSearch().then(() => setTimeout(poll, REFRESH_MS));
}
