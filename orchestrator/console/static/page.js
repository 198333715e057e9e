// Applies what the server sends about changes (see live.py). The pages work without this script; they are then as old as their
// last load.
"use strict";

const MAX_LINES = 5000;
const PAUSE = 3000; // milliseconds until the next attempt to connect
const SLICE = 10; // milliseconds of work after which the browser may draw and react
const connection = document.getElementById("connection");
const notice = document.getElementById("notice");
const log = document.getElementById("log");

function element(html) {
  const template = document.createElement("template");
  template.innerHTML = html;
  return template.content.firstElementChild;
}

// An element that has the focus keeps it, also if it is replaced or moved.
function keepingFocus(container, act) {
  const focused = container.contains(document.activeElement) ? document.activeElement.id : "";
  act();
  if (focused && document.activeElement.id !== focused) document.getElementById(focused)?.focus({ preventScroll: true });
}

// Replaces the children of a region that changed.
async function applyRegion(region, change) {
  let began = performance.now();
  for (const [id, html] of Object.entries(change.changed)) {
    if (performance.now() - began > SLICE) {
      await new Promise((done) => setTimeout(done));
      began = performance.now();
    }
    const fresh = element(html);
    const old = document.getElementById(id);
    if (!old) region.append(fresh);
    else if (!old.isEqualNode(fresh)) keepingFocus(old, () => old.replaceWith(fresh));
  }
  if (!change.order) return;
  const wanted = new Set(change.order);
  keepingFocus(region, () => {
    for (const child of [...region.children]) if (!wanted.has(child.id)) child.remove();
    change.order.forEach((id, place) => {
      const child = document.getElementById(id);
      if (region.children[place] !== child) region.insertBefore(child, region.children[place] ?? null);
    });
  });
}

function addLines(lines) {
  const atEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 40;
  log.append(...lines.map(element));
  while (log.children.length > MAX_LINES) log.firstElementChild.remove();
  if (atEnd) log.scrollTop = log.scrollHeight;
}

function show(state, text) {
  connection.className = state;
  connection.textContent = text;
}

let applied = Promise.resolve(); // changes must not overtake each other
function receive(event) {
  applied = applied.finally(() => apply(JSON.parse(event.data)));
}

async function apply(message) {
  const text = message.notice ?? "";
  if (notice.textContent !== text) notice.textContent = text; // otherwise screen readers would read it again
  notice.hidden = !text;
  for (const [id, change] of Object.entries(message.regions ?? {})) await applyRegion(document.getElementById(id), change);
  if (message.lines) addLines(message.lines);
  if (message.ended) {
    ended = true;
    events.close();
    show("", "ended");
  }
}

let events;
let again; // the timer for the next attempt
let position = ""; // of the last line
let ended = false;

function connect() {
  events = new EventSource(`${document.body.dataset.live}&after=${position}`);
  events.onopen = () => show("live", "live");
  events.onerror = () => {
    events.close(); // browsers give up after some errors, so this page tries again itself
    show("lost", "not connected – does `swarmctl dashboard` still run?");
    again = setTimeout(connect, PAUSE);
  };
  events.onmessage = (event) => {
    position = event.lastEventId || position;
    receive(event);
  };
}
connect();

// Browsers open only six connections to a host, so hidden pages close theirs.
document.addEventListener("visibilitychange", () => {
  if (ended) return;
  events.close();
  clearTimeout(again);
  if (!document.hidden) connect();
});
