// Keeps live pages up to date, and switches the theme. All pages also work without it.
"use strict";

const root = document.documentElement;
const ANSWER_TIMEOUT_MS = 10000;
let timer;
let isPaused = false;

function storedTheme(theme) {
  // A browser that stores nothing still switches the theme of the open page.
  try {
    if (theme) localStorage.setItem("theme", theme);
    return localStorage.getItem("theme");
  } catch {
    return theme;
  }
}

// Changes only what differs, so that focus, typed text and scroll positions stay.
function patch(shown, next) {
  if (shown.nodeName !== next.nodeName || shown.id !== next.id) return shown.replaceWith(next);
  if (shown.nodeType === Node.TEXT_NODE) {
    if (shown.data !== next.data) shown.data = next.data;
    return;
  }
  for (const name of new Set([...shown.getAttributeNames(), ...next.getAttributeNames()])) {
    const value = next.getAttribute(name);
    if (name === "open" || value === shown.getAttribute(name)) continue;
    if (value === null) shown.removeAttribute(name);
    else shown.setAttribute(name, value);
  }
  const children = [...shown.childNodes];
  const wanted = [...next.childNodes];
  wanted.forEach((child, at) => (children[at] ? patch(children[at], child) : shown.append(child)));
  children.slice(wanted.length).forEach((child) => child.remove());
}

// A page that does not update itself only looks whether its node is still there.
async function watchServer() {
  if (document.hidden || document.querySelector("main").dataset.refreshMs) return;
  const asked = fetch("/login", { method: "HEAD", signal: AbortSignal.timeout(ANSWER_TIMEOUT_MS) });
  document.getElementById("offline").hidden = await asked.then(() => true, () => false);
}

async function refresh() {
  const main = document.querySelector("main");
  let next = null;
  try {
    const answer = await fetch(location.href, { signal: AbortSignal.timeout(ANSWER_TIMEOUT_MS) });
    if (answer.redirected) return location.assign(answer.url);
    next = new DOMParser().parseFromString(await answer.text(), "text/html").querySelector("main");
  } catch {
    // The note on the page says it, and the next round tries again.
  }
  document.getElementById("offline").hidden = next !== null;
  main.classList.toggle("outdated", next === null);
  if (next && !isPaused && getSelection().type !== "Range") patch(main, next);
  schedule();
}

// Asks for nothing while the page is hidden or paused.
function schedule(delayMs) {
  clearTimeout(timer);
  const intervalMs = Number(document.querySelector("main").dataset.refreshMs);
  const pause = document.getElementById("pause");
  if (pause) pause.hidden = !intervalMs;
  if (intervalMs && !isPaused && !document.hidden) timer = setTimeout(refresh, delayMs ?? intervalMs);
}

root.dataset.theme = storedTheme() ?? "";

addEventListener("DOMContentLoaded", () => {
  const theme = document.getElementById("theme");
  const pause = document.getElementById("pause");
  if (!theme) return;
  theme.hidden = false;
  theme.onclick = () => {
    const usual = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
    root.dataset.theme = storedTheme((root.dataset.theme || usual) === "dark" ? "light" : "dark");
  };
  pause.onclick = () => {
    isPaused = !isPaused;
    pause.textContent = isPaused ? "Resume" : "Pause";
    pause.classList.toggle("paused", isPaused);
    schedule(0);
  };
  setInterval(watchServer, ANSWER_TIMEOUT_MS);
  document.addEventListener("visibilitychange", () => schedule(0));
  schedule();
});

// Takes the session along to another node.
addEventListener("click", (event) => {
  const link = event.target.closest("#offline a");
  const code = performance.getEntriesByType("navigation")[0]?.serverTiming?.find((it) => it.name === "go");
  if (link && code) link.search = new URLSearchParams({ code: code.description });
});
