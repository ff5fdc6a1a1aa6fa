// Live updates, and forms that submit without leaving the page. Pages also work without this file.
"use strict";

const content = document.getElementById("content");
// Workers write the history every 10 seconds.
const REFRESH_MS = "history" in content.dataset ? 10000 : 2000;
const live = document.getElementById("live");
const outage = document.getElementById("outage");
const toast = document.getElementById("toast");
let toastTimer;
let isEdited = false;
let isPointerDown = false;
let latestRequest = 0;

const isLive = () => live.getAttribute("aria-pressed") === "true";
const selected = (root) => root.querySelectorAll("[name=ids]:checked").length;

// An update must not discard what the user has typed, ticked or highlighted, or swallow a click.
function isInUse() {
  const isFocused = content.querySelector(":focus-visible") !== null;
  return isEdited || isPointerDown || isFocused || selected(content) > 0 || !getSelection().isCollapsed;
}

function notify(text, isError) {
  toast.textContent = text;
  toast.className = isError ? "error" : "succeeded";
  toast.hidden = false;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => (toast.hidden = true), isError ? 15000 : Math.max(5000, 80 * text.length));
}

function updateButtons() {
  for (const button of content.querySelectorAll("[data-selection]")) {
    button.disabled = selected(button.form) === 0;
  }
}

function show(page) {
  const offsets = [...content.querySelectorAll(".scroll, pre")].map((e) => [e.scrollLeft, e.scrollTop]);
  content.replaceChildren(...page.getElementById("content").childNodes);
  content.querySelectorAll(".scroll, pre").forEach((e, n) => offsets[n] && e.scrollTo(...offsets[n]));
  const states = document.getElementById("states");
  if (states && !states.querySelector(":focus-visible")) states.replaceWith(page.getElementById("states"));
  isEdited = false;
  updateButtons();
}

// Returns whether the page was updated.
async function refresh({ url = location.href, force = false } = {}) {
  const request = ++latestRequest;
  let problem = "";
  try {
    const response = await fetch(url, { redirect: "manual" });
    if (response.type === "opaqueredirect") {
      location.reload(); // The session has ended: go to the host's login page.
      return false;
    }
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (request !== latestRequest) return false;
    if (!response.ok) {
      problem = `${page.querySelector("h1")?.textContent ?? `Error ${response.status}`}.`;
    } else if (content.querySelector(".message")) {
      location.reload();
    } else if (force || !isInUse()) {
      show(page);
    }
  } catch {
    problem = "The dashboard's server does not answer.";
  }
  outage.textContent = `${problem} This page shows the last data it received.`;
  outage.hidden = !problem || content.querySelector(".message") !== null;
  return !problem;
}

// Each request searches a bounded part of the store, so a rare match takes several.
async function continueSearch() {
  let next;
  while (isLive() && (next = content.querySelector("[data-continue]"))) {
    if (!(await refresh({ url: next.href, force: true }))) return;
  }
}

async function poll() {
  const started = performance.now();
  if (isLive() && !document.hidden && !isInUse() && !hasSearched) await refresh();
  setTimeout(poll, Math.max(REFRESH_MS, 30 * Math.min(performance.now() - started, 1000)));
}

document.addEventListener("submit", async (event) => {
  const form = event.target;
  const button = event.submitter;
  if (form.getAttribute("method") !== "post") return;
  event.preventDefault();
  if (button.dataset.confirm && !confirm(button.dataset.confirm)) return;
  const body = new URLSearchParams(new FormData(form));
  button.disabled = true;
  try {
    const url = button.getAttribute("formaction") ?? form.getAttribute("action");
    const response = await fetch(url, { method: "POST", body, headers: { accept: "application/json" } });
    const answer = await response.json();
    if (response.ok && body.has("then")) return location.assign(body.get("then"));
    if (answer.count && answer.job && form.dataset.openJob) {
      return location.assign(form.dataset.openJob + encodeURIComponent(answer.job));
    }
    if (response.ok && (await refresh({ force: true }))) await continueSearch();
    notify(answer.message ?? answer.error, !response.ok);
  } catch {
    notify("The server gave no answer. Reload the page to see whether the action took effect.", true);
  }
  button.disabled = false;
});

content.addEventListener("input", ({ target }) => {
  if (target.matches("[data-all]")) {
    for (const box of target.form.querySelectorAll("[name=ids]")) box.checked = target.checked;
  }
  isEdited ||= target.type !== "checkbox";
  updateButtons();
});
addEventListener("pointerdown", () => (isPointerDown = true));
for (const name of ["pointerup", "pointercancel", "contextmenu"]) {
  addEventListener(name, () => (isPointerDown = false));
}
live.addEventListener("click", () => {
  live.setAttribute("aria-pressed", String(!isLive()));
  live.textContent = isLive() ? "Live" : "Paused";
  continueSearch();
});

// Repeating a search of the whole store every few seconds would load it.
const hasSearched = content.querySelector("[data-continue]") !== null;
updateButtons();
if (!content.querySelector("[data-static]")) {
  live.hidden = false;
  continueSearch().then(() => {
    live.hidden = hasSearched && isLive();
    setTimeout(poll, REFRESH_MS);
  });
}
