// Applies what the server sends about changes (see live.py). The pages work without this script; they are then as old as their
// last load.
"use strict";

const PAUSE = 3000; // milliseconds until the next attempt to connect
const FIRST_NEWS = 5000; // milliseconds in which a new connection brings its first message
const NEXT_NEWS = 30000; // the same for the next ones; the server sends one at least every 15 s
const SILENT = "the swarm does not answer";
const SLICE = 10; // milliseconds of work after which the browser may draw and react
const connection = document.getElementById("connection");
const notice = document.getElementById("notice");

const MINUTE = { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };
const SECOND = { ...MINUTE, second: "2-digit" };
const TIME_STYLES = {
  minute: new Intl.DateTimeFormat("en-GB", MINUTE),
  second: new Intl.DateTimeFormat("en-GB", SECOND),
  date: new Intl.DateTimeFormat("en-GB", { ...SECOND, day: "2-digit", month: "short" }),
  day: new Intl.DateTimeFormat("en-GB", { ...MINUTE, day: "2-digit", month: "short" }),
  calendar: new Intl.DateTimeFormat("en-GB", { day: "2-digit", month: "short" }),
};

function showLocalTimes(root) {
  for (const time of root.querySelectorAll("time")) time.textContent = TIME_STYLES[time.dataset.style].format(new Date(time.dateTime));
}
showLocalTimes(document);

// All charts show their values for the time at which the user points in one of them. That time stays when they are redrawn.
const charts = document.getElementById("charts");
let pointedTime = null; // seconds since 1970
const pointedTexts = new Map(); // what the user is reading; the times of a long range shift as it is redrawn

function point(event) {
  const plot = event.type === "pointerleave" ? null : event.target.closest("svg");
  const box = plot?.getBoundingClientRect();
  const place = plot && Math.round((plot.viewBox.baseVal.width * (event.clientX - box.left)) / box.width);
  pointedTime = plot && Number(plot.dataset.start) + place * plot.dataset.step;
  pointedTexts.clear();
  showPointed();
}

function showPointed() {
  charts?.classList.toggle("pointing", pointedTime !== null);
  if (pointedTime === null) return;
  for (const plot of charts.querySelectorAll("svg")) {
    const { width, height } = plot.viewBox.baseVal;
    const { start, step, style } = plot.dataset;
    const place = Math.min(width, Math.max(0, Math.round((pointedTime - start) / step)));
    plot.querySelector(".cursor").setAttribute("d", `M${place} 0V${height}`);
    for (const shown of plot.parentNode.querySelectorAll(".pointed")) {
      const { readings } = shown.dataset; // of a line; the caption has the time
      const name = `${plot.parentNode.id} ${shown.parentNode.firstChild.textContent}`;
      const fresh = readings?.split("|")[place] ?? TIME_STYLES[style].format(1000 * (Number(start) + place * step));
      shown.textContent = pointedTexts.get(name) ?? fresh;
      pointedTexts.set(name, shown.textContent);
    }
  }
}
for (const type of ["pointerdown", "pointermove", "pointerleave"]) charts?.addEventListener(type, point);

// On a phone, the links of the header scroll. The page itself stays at the place that its address names.
const section = document.querySelector("header [aria-current]");
section?.parentNode.scrollBy(section.getBoundingClientRect().left - (innerWidth - section.offsetWidth) / 2, 0);

function element(html) {
  const template = document.createElement("template");
  template.innerHTML = html;
  showLocalTimes(template.content);
  return template.content.firstElementChild;
}

// An element that has the focus keeps it, also if it is replaced or moved.
function keepingFocus(container, act) {
  const focused = container.contains(document.activeElement) ? document.activeElement : null;
  act();
  if (!focused || document.activeElement === focused) return;
  const similar = [...document.getElementById(container.id).querySelectorAll(focused.tagName)];
  (document.getElementById(focused.id) ?? similar.find((each) => each.isEqualNode(focused)))?.focus({ preventScroll: true });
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

// Without news from the managers, the page shows old state. It then says so, and loses the colours of health.
let currentAt = new Date();
let silence; // the timer that notices if the server sends nothing

function show(state, word, problem = "") {
  const text = problem && `This page shows the state of ${TIME_STYLES.date.format(currentAt)}: ${problem}`;
  if (notice.textContent !== text) notice.textContent = text; // otherwise screen readers would read it again
  notice.hidden = !text;
  document.body.classList.toggle("stale", Boolean(text));
  connection.className = state;
  connection.textContent = word;
}

function showLost(problem) {
  clearTimeout(silence);
  show("lost", "not connected", problem);
}

function expectNews(milliseconds) {
  clearTimeout(silence);
  silence = setTimeout(showLost, milliseconds, SILENT);
}

// The managers answer, but reading this page takes long. An error that the server has named stays until a read succeeds.
function showSlow() {
  if (!notice.hidden && !notice.textContent.endsWith(SILENT)) return;
  show("slow", `slow, as of ${TIME_STYLES.second.format(currentAt)}`);
  expectNews(NEXT_NEWS);
}

let applied = Promise.resolve(); // changes must not overtake each other
function receive(message) {
  applied = applied.finally(() => apply(message));
  if (message.notice) return showLost(message.notice);
  if (message.slow && !message.regions) return showSlow();
  if (message.repeats && !notice.hidden) return; // only the next message shows that lines come again
  currentAt = new Date();
  ended = Boolean(message.ended);
  show(ended ? "" : "live", ended ? "ended" : "live");
  if (ended) disconnect();
  else if (message.slow) showSlow();
  else expectNews(NEXT_NEWS);
}

async function apply(message) {
  if (message.reload) return location.reload();
  for (const [id, change] of Object.entries(message.regions ?? {})) {
    const region = document.getElementById(id);
    if (!region) return location.reload(); // the server was upgraded, or the user got more rights
    await applyRegion(region, change);
  }
  showPointed();
  if (message.repeats) expectRepeats();
  if (message.lines) addLines(message.lines.map(element));
  if (message.ended) log.classList.add("ended");
}

let events;
let again; // the timer for the next attempt
let position = ""; // of the last line
let ended = false;

async function reloadIfLoggedOut() {
  const response = await fetch(document.body.dataset.live, { method: "HEAD", redirect: "manual" }).catch(() => null);
  if (response?.status === 401 || response?.type === "opaqueredirect") location.reload();
}

function disconnect() {
  events.close();
  clearTimeout(again);
  clearTimeout(silence);
}

function connect() {
  events = new EventSource(`${document.body.dataset.live}&after=${position}`);
  if (notice.hidden) expectNews(FIRST_NEWS);
  events.onerror = () => {
    disconnect(); // browsers give up after some errors, so this page tries again itself
    if (notice.hidden) showLost("its server cannot be reached");
    reloadIfLoggedOut();
    again = setTimeout(connect, PAUSE);
  };
  events.onmessage = (event) => {
    position = event.lastEventId || position;
    receive(JSON.parse(event.data));
  };
}
connect();

// Browsers open only six connections to a host, so hidden pages close theirs.
document.addEventListener("visibilitychange", () => {
  if (ended) return;
  disconnect();
  if (!document.hidden) connect();
});
